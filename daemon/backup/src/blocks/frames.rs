//! Encodes and decodes the frames of a pack. Each is a zstd frame, or an age file that contains one.

use std::io::{self, Read, Write};

use age::x25519::Identity;
use zstd::bulk::{Compressor, Decompressor};
use zstd::zstd_safe::CParameter::{self, CompressionLevel, HashLog, MinMatch};
use zstd::zstd_safe::compress_bound;

use crate::Recipient;
use crate::codec::compress::{LEVEL, MIN_GAIN_PERCENT};
use crate::codec::encrypt::{self, EncryptingWriter};
use crate::format::digest;
use crate::format::packed::{Location, MAX_FRAME};

/// For an input as small as a frame, zstd would seek shorter matches, which is slower. A `HashLog` of
/// 0 is the level's own.
const USUAL: [CParameter; 3] = [CompressionLevel(LEVEL), MinMatch(5), HashLog(0)];
/// Most tables, and random or compressed data, gain little from the usual level, which is much
/// slower. With a longer shortest match, B-tree pages would need it. The hash table fits the CPU's
/// first-level cache.
const FAST: [CParameter; 3] = [CompressionLevel(1), MinMatch(6), HashLog(13)];

/// Both levels are compared once in this many frames.
const SAMPLE_INTERVAL: u64 = 32;

#[derive(Default)]
pub struct Encoder {
    compressor: Compressor<'static>,
    compressed: Vec<u8>,
    frames: u64,
    is_fast: bool,
}

impl Encoder {
    /// Appends a frame to `out`, and returns its location there.
    pub fn encode(
        &mut self,
        content: &[u8],
        key: Option<&Recipient>,
        out: &mut Vec<u8>,
    ) -> io::Result<Location> {
        if self.frames.is_multiple_of(SAMPLE_INTERVAL) {
            let (fast, usual) = (
                self.compress(content, FAST)?,
                self.compress(content, USUAL)?,
            );
            self.is_fast = usual * 100 > fast * (100 - MIN_GAIN_PERCENT);
        } else {
            self.compress(content, if self.is_fast { FAST } else { USUAL })?;
        }
        self.frames += 1;
        let offset = out.len();
        let mut writer = EncryptingWriter::begin(&mut *out, key)?;
        writer.write_all(&self.compressed)?;
        writer.finish()?;
        Ok(Location {
            pack: 0,
            offset: offset as u32,
            bytes: (out.len() - offset) as u32,
            sha256: digest::hash(&out[offset..]),
        })
    }

    fn compress(&mut self, content: &[u8], parameters: [CParameter; 3]) -> io::Result<usize> {
        for parameter in parameters {
            self.compressor.set_parameter(parameter)?;
        }
        self.compressed.clear();
        self.compressed.reserve(compress_bound(MAX_FRAME));
        self.compressor
            .compress_to_buffer(content, &mut self.compressed)
    }
}

#[derive(Default)]
pub struct Decoder {
    decompressor: Decompressor<'static>,
    decrypted: Vec<u8>,
    content: Vec<u8>,
}

impl Decoder {
    /// Verifies and decodes a frame. `fetched` is the part of its pack that starts at `start`.
    pub fn decode(
        &mut self,
        fetched: &[u8],
        start: u64,
        at: &Location,
        key: Option<&Identity>,
    ) -> io::Result<&[u8]> {
        let range = (u64::from(at.offset) - start) as usize..(at.end() - start) as usize;
        let intact = fetched
            .get(range)
            .filter(|stored| digest::hash(stored) == at.sha256);
        let mut stored = intact.ok_or_else(|| {
            io::Error::other(format!(
                "the frame at byte {} does not match its hash",
                at.offset
            ))
        })?;
        if key.is_some() {
            self.decrypted.clear();
            encrypt::decrypt(stored, key)?.read_to_end(&mut self.decrypted)?;
            stored = &self.decrypted;
        }
        self.content.clear();
        self.content.reserve(MAX_FRAME);
        self.decompressor
            .decompress_to_buffer(stored, &mut self.content)?;
        Ok(&self.content)
    }
}
