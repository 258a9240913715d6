//! SHA-256 digests, in the form that object names and manifests record.

use std::io::{self, Read};

use ring::digest::{Context, SHA256};

/// The size and hash of a stream.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StreamDigest {
    /// The size in bytes.
    pub bytes: u64,
    /// SHA-256, lower-case hexadecimal.
    pub hash: String,
}

/// Counts and hashes the bytes read through it.
pub struct HashingReader<R> {
    inner: R,
    context: Context,
    bytes: u64,
}

impl<R: Read> HashingReader<R> {
    pub fn new(inner: R) -> HashingReader<R> {
        HashingReader {
            inner,
            context: Context::new(&SHA256),
            bytes: 0,
        }
    }

    pub fn end(self) -> StreamDigest {
        StreamDigest {
            bytes: self.bytes,
            hash: hex::encode(self.context.finish()),
        }
    }
}

impl<R: Read> Read for HashingReader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let read = self.inner.read(buffer)?;
        self.context.update(&buffer[..read]);
        self.bytes += read as u64;
        Ok(read)
    }
}

pub fn hash(content: &[u8]) -> String {
    hex::encode(ring::digest::digest(&SHA256, content))
}
