//! Divides a sorted list of files into jobs of similar size.

use super::source::database_of;
use super::{BLOCK, CHUNK};
use crate::format::packed::FileEntry;

/// About 10 ms of work: long enough to hide the handover, and short enough to share evenly.
pub const BATCH_BYTES: u64 = 4 << 20;
const BATCH_FILES: usize = 256;

/// A part of a file. An empty file has one too.
#[derive(Clone, Copy, Debug)]
pub struct Slice {
    /// The file's position in the list.
    pub file: usize,
    pub offset: u64,
    pub bytes: u64,
    pub is_last: bool,
}

impl Slice {
    pub fn first_block(self) -> u64 {
        self.offset / BLOCK as u64
    }
}

/// Yields the slices of each job. A job never mixes databases, so neither does a frame.
pub struct Batches<'a> {
    files: &'a [FileEntry],
    limit: u64,
    file: usize,
    offset: u64,
}

impl Batches<'_> {
    pub fn new(files: &[FileEntry], bytes: u64) -> Batches<'_> {
        let limit = bytes.clamp(1, BATCH_BYTES).next_multiple_of(CHUNK as u64);
        Batches {
            files,
            limit,
            file: 0,
            offset: 0,
        }
    }
}

impl Iterator for Batches<'_> {
    type Item = Vec<Slice>;

    fn next(&mut self) -> Option<Vec<Slice>> {
        let database = database_of(&self.files.get(self.file)?.path);
        let (mut batch, mut total) = (Vec::new(), 0);
        while total < self.limit
            && batch.len() < BATCH_FILES
            && let Some(entry) = self.files.get(self.file)
            && database_of(&entry.path) == database
        {
            let (file, offset) = (self.file, self.offset);
            let bytes = self.limit.min(entry.size - offset);
            let is_last = offset + bytes == entry.size;
            batch.push(Slice {
                file,
                offset,
                bytes,
                is_last,
            });
            total += bytes;
            (self.file, self.offset) = if is_last {
                (file + 1, 0)
            } else {
                (file, offset + bytes)
            };
        }
        Some(batch)
    }
}
