//! The JSON documents of manifest format 3: the summary, the file list and the index.

use std::ffi::OsString;
use std::io;
use std::os::unix::ffi::OsStringExt;
use std::path::PathBuf;

use cluster_core::{Lsn, TimelineId};
use serde::{Deserialize, Serialize};

/// The unit of comparison, in bytes: PostgreSQL's default page size.
pub const BLOCK: usize = 8192;
/// Files are read in chunks that fit the CPU's second-level cache. A frame ends with the chunk that
/// brings it to this size.
pub const CHUNK: usize = 32 * BLOCK;
pub const MAX_FRAME: usize = 2 * CHUNK;
const HASH_DIGITS: usize = 32;

pub const SUMMARY: &str = "summary.json";
pub const FILE_LIST: &str = "files.json";

/// What the end of backup mode provides.
#[derive(Debug, Serialize, Deserialize)]
pub struct Summary {
    pub label: String,
    pub tablespace_map: String,
    /// `global/pg_control`, in hexadecimal.
    pub control: String,
    pub wal_ranges: Vec<WalRange>,
    pub databases: Vec<Database>,
}

/// The WAL that a backup needs from one timeline.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WalRange {
    /// The timeline.
    pub timeline: TimelineId,
    /// Inclusive.
    pub start: Lsn,
    /// Exclusive.
    pub end: Lsn,
}

/// A database in a backup.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Database {
    /// Its OID.
    pub oid: u32,
    /// Its name at the time of the backup.
    pub name: String,
    /// The size of its relation files.
    pub bytes: u64,
}

/// What a backup restores to. Both lists are sorted by path.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct FileList {
    pub directories: Vec<String>,
    pub files: Vec<FileEntry>,
}

impl FileList {
    pub fn file(&self, path: &str) -> Option<&FileEntry> {
        let found = self
            .files
            .binary_search_by(|file| file.path.as_str().cmp(path));
        found.ok().map(|position| &self.files[position])
    }
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct FileEntry {
    /// Relative to the data directory; see [`encode_name`].
    pub path: String,
    pub size: u64,
    pub mode: u32,
    /// CRC-32C, for `backup_manifest`.
    pub crc: u32,
    pub digest: Digest,
    /// The file is unchanged for as long as it has this stamp.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stamp: Option<u64>,
}

/// A sum over the hashes and numbers of a file's blocks, which may be added in any order. It shows
/// that a chain has the right version of every block.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Digest(u64);

impl Digest {
    pub fn add_block(&mut self, number: u64, hash: u128) {
        self.merge(Digest((hash as u64).wrapping_mul(number << 1 | 1)));
    }

    pub fn merge(&mut self, other: Digest) {
        self.0 = self.0.wrapping_add(other.0);
    }
}

/// Where a frame is stored.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Location {
    pub pack: usize,
    pub offset: u32,
    pub bytes: u32,
    /// Of the stored bytes.
    pub sha256: String,
}

impl Location {
    pub fn end(&self) -> u64 {
        u64::from(self.offset) + u64::from(self.bytes)
    }
}

/// One line of an index: a separately compressed and encrypted part of a pack.
#[derive(Debug, Serialize, Deserialize)]
pub struct Frame {
    pub at: Location,
    /// The frame's content is their concatenation.
    pub runs: Vec<Run>,
}

/// Consecutive blocks of one file. Only the last may be short.
#[derive(Debug, Serialize, Deserialize)]
pub struct Run {
    pub path: String,
    pub block: u32,
    pub bytes: usize,
    /// The XXH3-128 of each block, in hexadecimal.
    pub hashes: String,
}

impl Run {
    /// The hash of the block at this position in the run.
    pub fn hash(&self, position: usize) -> Option<u128> {
        let digits = self
            .hashes
            .get(position * HASH_DIGITS..)?
            .get(..HASH_DIGITS)?;
        u128::from_str_radix(digits, 16).ok()
    }
}

impl Frame {
    /// Parses the frame at the start of `text`, and returns it with the length of its text.
    pub fn parse(text: &[u8]) -> io::Result<Option<(Frame, usize)>> {
        let mut frames = serde_json::Deserializer::from_slice(text).into_iter::<Frame>();
        let Some(frame) = frames.next().transpose()? else {
            return Ok(None);
        };
        let has_hashes = |run: &Run| run.hashes.len() == run.bytes.div_ceil(BLOCK) * HASH_DIGITS;
        if frame.content_bytes() > MAX_FRAME || !frame.runs.iter().all(has_hashes) {
            return Err(io::Error::other("a frame has an invalid size"));
        }
        Ok(Some((frame, frames.byte_offset())))
    }

    pub fn content_bytes(&self) -> usize {
        self.runs
            .iter()
            .fold(0, |sum, run| sum.saturating_add(run.bytes))
    }
}

/// A file name that is not UTF-8 becomes a NUL, which no name contains, and its bytes in hexadecimal.
pub fn encode_name(name: OsString) -> String {
    name.into_string()
        .unwrap_or_else(|name| format!("\0{}", hex::encode(name.into_vec())))
}

/// Reverses [`encode_name`] for each part of a path.
pub fn decode_path(path: &str) -> PathBuf {
    let decode = |name: &str| match name.strip_prefix('\0').map(hex::decode) {
        Some(Ok(bytes)) => OsString::from_vec(bytes),
        Some(Err(_)) | None => name.into(),
    };
    path.split('/').map(decode).collect()
}
