//! Reads the end of a log file and what is appended to it.
//!
//! clusterd rotates PostgreSQL's stderr in place: it copies the beginning to `FILE.1` and removes
//! it from the file. A reader notices this because the bytes before its position have changed.

use std::fs::File;
use std::io;
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};

use cluster_host::files::if_exists;

/// Bytes read at a time.
const CHUNK: u64 = 256 << 10;
/// Bytes that identify a position. A few log lines, so that they include a timestamp.
const LANDMARK: u64 = 512;
/// A longer line is returned in pieces.
const LONGEST_LINE: usize = 4 << 20;

/// An open log file and a position in it.
pub(super) struct LogFile {
    path: PathBuf,
    file: File,
    offset: u64,
    /// The bytes just before `offset`.
    landmark: Vec<u8>,
    /// Bytes that were read but not yet returned as lines.
    pending: Vec<u8>,
}

impl LogFile {
    /// Opens the file at its beginning.
    pub(super) fn open(path: &Path) -> io::Result<Self> {
        Ok(Self {
            path: path.to_owned(),
            file: cluster_host::files::open_regular(path)?,
            offset: 0,
            landmark: Vec::new(),
            pending: Vec::new(),
        })
    }

    /// Whether `path` exists and is another file than this one.
    pub(super) fn is_replaced_by(&self, path: &Path) -> bool {
        let identity = |metadata: std::fs::Metadata| (metadata.dev(), metadata.ino());
        let own = self.file.metadata().map(identity).ok();
        path.metadata()
            .is_ok_and(|other| Some(identity(other)) != own)
    }

    /// Moves to the end, and reads the last `count` lines from the file and its archives.
    pub(super) fn read_last(&mut self, count: usize) -> io::Result<()> {
        let size = self.file.metadata()?.len();
        self.seek(size)?;
        let mut tail = Tail {
            chunks: Vec::new(),
            missing_newlines: count.saturating_add(1),
        };
        tail.extend(&self.file, size)?;
        let mut number = 1;
        while tail.missing_newlines > 0
            && let Some(archive) = self.archive(number)?
        {
            tail.extend(&archive, archive.metadata()?.len())?;
            number += 1;
        }
        let bytes: Vec<u8> = tail.chunks.into_iter().rev().flatten().collect();
        let lines: Vec<&[u8]> = bytes.split_inclusive(|byte| *byte == b'\n').collect();
        self.pending = lines[lines.len().saturating_sub(count)..].concat();
        Ok(())
    }

    /// Reads some of what was appended. Returns false at the end of the file.
    pub(super) fn read_more(&mut self) -> io::Result<bool> {
        let known = self.landmark.len();
        let start = self.offset - known as u64;
        let mut bytes = read_at(&self.file, start, known as u64 + CHUNK)?;
        if !bytes.starts_with(&self.landmark) {
            self.resume_after_rotation(start)?;
            return Ok(true);
        }
        let new = bytes.len() - known;
        self.pending.extend_from_slice(&bytes[known..]);
        self.offset += new as u64;
        self.landmark = bytes.split_off(bytes.len().saturating_sub(LANDMARK as usize));
        Ok(new > 0)
    }

    /// Returns the complete lines that were read, and with `is_final` an incomplete one too.
    /// Messages are in the encoding of their database, so they need not be UTF-8.
    pub(super) fn take_lines(&mut self, is_final: bool) -> Vec<String> {
        let last_newline = self.pending.iter().rposition(|byte| *byte == b'\n');
        let mut end = last_newline.map_or(0, |index| index + 1);
        if is_final || self.pending.len() - end > LONGEST_LINE {
            end = self.pending.len();
        }
        let bytes: Vec<u8> = self.pending.drain(..end).collect();
        let text = String::from_utf8_lossy(&bytes);
        text.split_terminator('\n').map(str::to_owned).collect()
    }

    /// After one rotation, the newest archive followed by the file is what the file used to be.
    fn resume_after_rotation(&mut self, landmark_start: u64) -> io::Result<()> {
        if let Some(archive) = self.archive(1)? {
            let archived = archive.metadata()?.len();
            let start = landmark_start.saturating_sub(archived);
            let offset = self.offset.saturating_sub(archived);
            let rest = archived.saturating_sub(landmark_start);
            let mut bytes = read_at(&archive, landmark_start, rest)?;
            bytes.extend(read_at(&self.file, start, offset - start)?);
            if let Some(unread) = bytes.strip_prefix(self.landmark.as_slice()) {
                self.pending.extend_from_slice(unread);
                return self.seek(offset);
            }
        }
        eprintln!(
            "clusterctl: {} was truncated; some lines may be missing",
            self.path.display()
        );
        self.seek(0)
    }

    fn seek(&mut self, offset: u64) -> io::Result<()> {
        let start = offset.saturating_sub(LANDMARK);
        // Zeros stand in for bytes that were removed meanwhile, which the next read then notices.
        self.landmark = read_at(&self.file, start, offset - start)?;
        self.landmark.resize((offset - start) as usize, 0);
        self.offset = offset;
        Ok(())
    }

    /// Archive 1 is the newest.
    fn archive(&self, number: u32) -> io::Result<Option<File>> {
        let mut name = self.path.as_os_str().to_owned();
        name.push(format!(".{number}"));
        if_exists(cluster_host::files::open_regular(Path::new(&name)))
    }
}

/// The end of a log, collected backwards.
struct Tail {
    chunks: Vec<Vec<u8>>,
    missing_newlines: usize,
}

impl Tail {
    fn extend(&mut self, file: &File, mut end: u64) -> io::Result<()> {
        while end > 0 && self.missing_newlines > 0 {
            let start = end.saturating_sub(CHUNK);
            let chunk = read_at(file, start, end - start)?;
            let newlines = chunk.iter().filter(|byte| **byte == b'\n').count();
            self.missing_newlines = self.missing_newlines.saturating_sub(newlines);
            self.chunks.push(chunk);
            end = start;
        }
        Ok(())
    }
}

/// Reads up to `length` bytes with one system call, so that no rotation comes in between.
fn read_at(file: &File, start: u64, length: u64) -> io::Result<Vec<u8>> {
    let mut bytes = vec![0; usize::try_from(length).map_err(io::Error::other)?];
    let read = file.read_at(&mut bytes, start)?;
    bytes.truncate(read);
    Ok(bytes)
}
