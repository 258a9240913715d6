//! Hashes, compresses and encrypts objects for upload, and reverses that on download. The work runs
//! on blocking threads.

use std::fs::File;
use std::io::{self, Cursor, Read, Seek as _, SeekFrom, Write};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};

use ring::digest::{Context, SHA256};
use tokio_util::io::SyncIoBridge;

use crate::codec::compress;
use crate::codec::compress::FrameWriter;
use crate::codec::encrypt;
use crate::codec::encrypt::EncryptingWriter;
use crate::format::digest::{HashingReader, StreamDigest};
use crate::format::manifest::{Manifest, StoredFile};
use crate::storage::upload;
use crate::{Error, Put, Recipient, Repository};

/// The number and size of the buffers between the decompressing thread and its consumer.
const CHUNKS: usize = 8;
const CHUNK: u64 = 512 << 10;

/// Compresses `content` and, with a key, encrypts it.
pub fn pack(mut content: impl Read, key: Option<&Recipient>) -> io::Result<Vec<u8>> {
    let mut frames = FrameWriter::begin(EncryptingWriter::begin(Vec::new(), key)?)?;
    io::copy(&mut content, &mut frames)?;
    frames.finish()?.finish()
}

/// A byte range of a file.
pub struct FileRange {
    pub path: PathBuf,
    /// The offset in bytes.
    pub from: u64,
    pub bytes: u64,
}

/// Compresses, optionally encrypts and uploads a range of a file as one object. Returns the digest
/// of the original bytes.
pub async fn store_part(
    repository: &Repository,
    name: &str,
    part: FileRange,
    key: Option<Recipient>,
) -> Result<(Put, StreamDigest), Error> {
    let object = name.to_owned();
    upload::upload(repository, name, part.bytes, move |parts| {
        let read = |source| Error::File {
            verb: "read",
            path: part.path.clone(),
            source,
        };
        let write_error = Error::stream("store", &object);
        let mut file = File::open(&part.path).map_err(read)?;
        file.seek(SeekFrom::Start(part.from)).map_err(read)?;
        let mut content = HashingReader::new(file.take(part.bytes));
        let encryptor = EncryptingWriter::begin(parts, key.as_ref()).map_err(&write_error)?;
        let mut encoder = FrameWriter::adaptive(encryptor).map_err(&write_error)?;
        let mut buffer = vec![0; 256 * 1024];
        loop {
            let read = content.read(&mut buffer).map_err(read)?;
            if read == 0 {
                break;
            }
            encoder.write_all(&buffer[..read]).map_err(&write_error)?;
        }
        let encryptor = encoder.finish().map_err(&write_error)?;
        let parts = encryptor.finish().map_err(&write_error)?;
        // The object becomes visible only now.
        parts.finish().map_err(&write_error)?;
        Ok(content.end())
    })
    .await
}

/// Passes the content of a backup file to `take`, which runs in parallel with the decoding and
/// hashing threads. Fails on a hash mismatch.
pub async fn read_file<T: Send + 'static>(
    repository: &Repository,
    backup: &Manifest,
    file: &StoredFile,
    take: impl FnOnce(&mut dyn Read) -> Result<T, Error> + Send + 'static,
) -> Result<T, Error> {
    let (to, chunks) = sync_channel(CHUNKS);
    let reading = async move {
        for (object, expected_hash) in backup.objects(file) {
            read_hashed(repository, &object, &expected_hash, to.clone()).await?;
        }
        drop(to);
        Ok(())
    };
    let consumer = tokio::task::spawn_blocking(move || {
        let mut content = ChunkReader {
            from: chunks,
            current: Cursor::default(),
        };
        let result = take(&mut content)?;
        // Drain what `take` did not read, so that the whole file is verified.
        while content.advance() {}
        Ok(result)
    });
    let (read, result) = tokio::join!(reading, consumer);
    let result = result.map_err(|_| Error::Aborted("a download"))?;
    match read {
        // If the consumer failed, its error is the cause.
        Ok(()) | Err(Error::Aborted(_)) => result,
        Err(error) => Err(error),
    }
}

/// Sends one object to `to` in chunks, and verifies its hash.
async fn read_hashed(
    repository: &Repository,
    object: &str,
    expected_hash: &str,
    to: SyncSender<Chunk>,
) -> Result<(), Error> {
    let (to_hasher, chunks) = sync_channel::<Chunk>(CHUNKS);
    let name = object.to_owned();
    let reading = read_raw(repository, object, move |content| {
        send_chunks(content, &name, &[to, to_hasher])
    });
    let hashing = tokio::task::spawn_blocking(move || {
        let mut context = Context::new(&SHA256);
        for chunk in chunks {
            context.update(&chunk);
        }
        hex::encode(context.finish())
    });
    let (read, found) = tokio::join!(reading, hashing);
    read?;
    let found = found.map_err(|_| Error::Aborted("a download"))?;
    if crate::format::names::hash_matches(&found, expected_hash) {
        Ok(())
    } else {
        Err(Error::Damaged {
            name: object.to_owned(),
            wanted: expected_hash.to_owned(),
            found,
        })
    }
}

type Chunk = Arc<Vec<u8>>;

fn send_chunks(
    content: &mut dyn Read,
    object: &str,
    to: &[SyncSender<Chunk>],
) -> Result<(), Error> {
    loop {
        let mut chunk = Vec::with_capacity(usize::try_from(CHUNK).unwrap_or_default());
        let read = content.take(CHUNK).read_to_end(&mut chunk);
        if read.map_err(Error::stream("read", object))? == 0 {
            return Ok(());
        }
        let chunk = Arc::new(chunk);
        for to in to {
            let sent = to.send(Arc::clone(&chunk));
            sent.map_err(|_gone| Error::Aborted("a download"))?;
        }
    }
}

/// Reads the chunks from another thread as one stream.
struct ChunkReader {
    from: Receiver<Chunk>,
    current: Cursor<Shared>,
}

/// Gives `Cursor` the `AsRef<[u8]>` that it needs.
#[derive(Default)]
struct Shared(Chunk);

impl AsRef<[u8]> for Shared {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

impl ChunkReader {
    /// Waits for the next chunk. Returns false at the end.
    fn advance(&mut self) -> bool {
        let next = self.from.recv().map(|chunk| Cursor::new(Shared(chunk)));
        next.is_ok_and(|next| {
            self.current = next;
            true
        })
    }
}

impl Read for ChunkReader {
    /// Fills the whole buffer, so that a consumer that copies it writes whole pages.
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let mut filled = 0;
        loop {
            match self.current.read(&mut buffer[filled..])? {
                0 if filled < buffer.len() && self.advance() => {}
                0 => return Ok(filled),
                read => filled += read,
            }
        }
    }
}

/// Passes the decrypted and decompressed content of an object to `take`, on a blocking thread.
/// Fails on a hash mismatch.
pub async fn read_object<T: Send + 'static>(
    repository: &Repository,
    name: &str,
    expected_hash: Option<&str>,
    take: impl FnOnce(&mut dyn Read) -> Result<T, Error> + Send + 'static,
) -> Result<T, Error> {
    let (object, expected_hash) = (name.to_owned(), expected_hash.map(str::to_owned));
    let read = read_raw(repository, name, move |content| {
        let mut content = HashingReader::new(content);
        let result = take(&mut content)?;
        // Hash what `take` did not read, such as tar padding.
        io::copy(&mut content, &mut io::sink()).map_err(Error::stream("read", &object))?;
        let found = content.end().hash;
        match expected_hash {
            Some(expected_hash) if !crate::format::names::hash_matches(&found, &expected_hash) => {
                Err(Error::Damaged {
                    name: object,
                    wanted: expected_hash,
                    found,
                })
            }
            _ => Ok(result),
        }
    });
    read.await
}

/// Passes the content of an object to `take`, which may stop early. The hash is not verified.
pub async fn read_raw<T: Send + 'static>(
    repository: &Repository,
    name: &str,
    take: impl FnOnce(&mut dyn Read) -> Result<T, Error> + Send + 'static,
) -> Result<T, Error> {
    let key = repository.key_of(name).await?;
    let reader = SyncIoBridge::new(repository.reader(name).await?);
    let failed = Error::stream("read", name);
    let result = tokio::task::spawn_blocking(move || {
        let opened = encrypt::decrypt(reader, key.as_ref()).map_err(&failed)?;
        let mut decoder = compress::decompress(opened).map_err(&failed)?;
        take(&mut decoder)
    });
    result.await.map_err(|_| Error::Aborted("a download"))?
}
