//! Reads the files of a running server, and verifies their pages.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::OnceLock;
use std::time::Duration;

use cluster_core::Lsn;
use cluster_core::features::scrubs::page::PageFormat;
use cluster_host::files::if_exists;
use rustix::fs::{Advice, Mode, OFlags};

use crate::Error;
use crate::blocks::BLOCK;
use crate::blocks::source::{Source, Stamps, relation};

/// A read that overlaps a write can return a mixture, so invalid data is read again.
const REREADS: u32 = 20;
const REREAD_DELAY: Duration = Duration::from_millis(50);
/// A page LSN further than this beyond the start of the backup is taken for damage.
const PLAUSIBLE_WAL_BYTES: u64 = 1 << 40;

/// A server in backup mode.
#[derive(Debug)]
pub struct Scan {
    /// The data directory.
    pub source: Source,
    /// Taken before backup mode started.
    pub stamps: Stamps,
    /// Where WAL replay will start.
    pub start: Lsn,
    /// `data_checksums`.
    pub has_checksums: bool,
    /// `block_size`, in bytes.
    pub block_size: usize,
    /// `segment_size`, in blocks.
    pub segment_blocks: u32,
    /// Whether an invalid page marks the backup instead of failing it.
    pub records_invalid_pages: bool,
}

pub(super) struct Pages {
    pub scan: Scan,
    /// The first invalid page. No more are sought, because each takes a second to confirm.
    pub finding: OnceLock<String>,
}

/// `None` if the server has removed the file.
pub(super) fn open(path: &Path) -> io::Result<Option<File>> {
    let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let opened = if_exists(rustix::fs::open(path, flags, Mode::empty()).map_err(io::Error::from))?;
    Ok(opened.map(|file| {
        // What only the backup reads should leave the page cache first. `DontNeed` would also evict
        // the server's own pages.
        let _ = rustix::fs::fadvise(&file, 0, None, Advice::NoReuse);
        file.into()
    }))
}

impl Pages {
    /// Verifies the pages of `chunk` that overlap a changed block. Returns whether any was read again.
    pub fn verify(
        &self,
        (name, file): (&str, &File),
        offset: u64,
        chunk: &mut [u8],
        is_changed: impl Fn(usize) -> bool,
    ) -> io::Result<bool> {
        let Some(relation) = relation(name).filter(|_| self.scan.has_checksums) else {
            return Ok(false);
        };
        let block_size = self.scan.block_size;
        let format = PageFormat {
            block_size,
            has_checksums: true,
        };
        let first = relation.segment.wrapping_mul(self.scan.segment_blocks);
        let mut was_reread = false;
        for (start, page) in (0..)
            .step_by(block_size)
            .zip(chunk.chunks_exact_mut(block_size))
        {
            if !(start / BLOCK..=(start + block_size - 1) / BLOCK).any(&is_changed) {
                continue;
            }
            let offset = offset + start as u64;
            let block = (offset / block_size as u64) as u32;
            let mut rereads = 0;
            while self.finding.get().is_none()
                && format.verify(page, first.wrapping_add(block)).is_err()
                && !self.is_replayed(page)
            {
                if rereads == REREADS {
                    self.report(name, block)?;
                    break;
                }
                std::thread::sleep(REREAD_DELAY);
                (rereads, was_reread) = (rereads + 1, true);
                if file.read_at(page, offset)? < block_size {
                    // Truncated meanwhile.
                    break;
                }
            }
        }
        Ok(was_reread)
    }

    fn report(&self, name: &str, block: u32) -> io::Result<()> {
        let error = Error::InvalidPage {
            file: name.to_owned(),
            block,
        };
        if !self.scan.records_invalid_pages {
            return Err(io::Error::other(error));
        }
        self.finding.get_or_init(|| error.to_string());
        Ok(())
    }

    /// A page that was modified during the backup may be torn: WAL has a full image of it.
    fn is_replayed(&self, page: &[u8]) -> bool {
        let half = |index: usize| u64::from(u32::from_ne_bytes(page.as_chunks().0[index]));
        let ahead = (half(0) << 32 | half(1)).checked_sub(self.scan.start.0);
        ahead.is_some_and(|bytes| bytes < PLAUSIBLE_WAL_BYTES)
    }
}

/// The position of the CRC depends on the major version, but it always follows the data that it covers,
/// within the first sector.
pub(super) fn read_control(path: &Path) -> io::Result<Vec<u8>> {
    for _ in 0..REREADS {
        let bytes = std::fs::read(path)?;
        let is_crc =
            |at: usize| bytes[at..].starts_with(&crc32c::crc32c(&bytes[..at]).to_ne_bytes());
        if (256..bytes.len().min(512)).step_by(4).any(is_crc) {
            return Ok(bytes);
        }
        std::thread::sleep(REREAD_DELAY);
    }
    Err(io::Error::other("incorrect checksum in control file"))
}
