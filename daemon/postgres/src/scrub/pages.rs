//! Reads every relation file and verifies its pages.
//!
//! An invalid page is not always damage. It can be read during a write, and after a crash or a clone
//! a torn page stays on disk until its buffer is flushed. It counts only if a checkpoint leaves it
//! unchanged.

use std::fs::{File, OpenOptions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::path::Path;
use std::time::Duration;

use cluster_core::features::scrubs::page::PageFormat;
use nix::errno::Errno;
use nix::fcntl::OFlag;
use tokio::time::{sleep, timeout};

use super::files::{Files, Gap, Segment};
use super::{Error, QUERY_LIMIT, ScrubError, ScrubRun};

/// The size of one read; a multiple of every block size.
const CHUNK: usize = 1 << 20;
/// The buffer alignment that direct I/O needs.
const ALIGNMENT: usize = 4096;
/// A concurrent write usually ends within this time, which saves a checkpoint.
const REREAD_AFTER: Duration = Duration::from_millis(200);
/// A delayed standby depends on checkpoints that the primary made earlier.
const CHECKPOINT_LIMIT: Duration = Duration::from_secs(3600);

/// The most runs of zero pages that are compared with other members.
const MAX_ZEROED: usize = 100_000;

/// What is unusual in one read.
#[derive(Default)]
struct Chunk {
    bad: Vec<BadPage>,
    zero_blocks: Vec<u32>,
}

/// An invalid or unreadable page.
#[derive(PartialEq)]
struct BadPage {
    offset: u64,
    cause: String,
    contents: Vec<u8>,
}

impl ScrubRun<'_> {
    /// Returns the runs of zero pages, which are valid, but may have replaced data.
    pub(super) async fn check_pages(&mut self, files: &Files) -> Result<Vec<Gap>, ScrubError> {
        self.coverage.has_checksums = files.format.has_checksums;
        let (mut after, mut zeroed) = (Segment::default(), Vec::new());
        loop {
            let listed = files
                .blocking(move |files| files.list(after, |_| true))
                .await?;
            let Some((last, _)) = listed.last() else {
                return Ok(zeroed);
            };
            after = *last;
            for (segment, bytes) in listed {
                self.check_segment(files, segment, bytes, &mut zeroed)
                    .await?;
                self.coverage.bytes += bytes;
                if segment.is_outside_data_dir() {
                    self.coverage.tablespace_bytes += bytes;
                }
            }
        }
    }

    async fn check_segment(
        &mut self,
        files: &Files,
        segment: Segment,
        bytes: u64,
        zeroed: &mut Vec<Gap>,
    ) -> Result<(), ScrubError> {
        let (format, first_block) = (
            files.format,
            segment.number.wrapping_mul(files.segment_blocks),
        );
        for offset in (0..bytes).step_by(CHUNK) {
            let length = CHUNK
                .min((bytes - offset) as usize)
                .next_multiple_of(format.block_size);
            self.throttle(length as u64).await;
            let read = || {
                files.blocking(move |files| {
                    let chunk = files.read(segment, |path| {
                        read_chunk(path, (offset, length), format, first_block)
                    })?;
                    Ok(chunk.unwrap_or_default())
                })
            };
            let chunk = read().await?;
            for block in chunk.zero_blocks {
                note_zero_page(zeroed, segment, block);
            }
            if chunk.bad.is_empty() {
                continue;
            }
            sleep(REREAD_AFTER).await;
            let before = read().await?.bad;
            if before.is_empty() {
                continue;
            }
            let file = files.name(segment);
            timeout(CHECKPOINT_LIMIT, self.flush_buffers())
                .await
                .map_err(|_| {
                    ScrubError::Incomplete(format!(
                        "file {file} has an invalid page, and no checkpoint completed to confirm it"
                    ))
                })??;
            if let Some(page) = read().await?.bad.iter().find(|page| before.contains(page)) {
                let block = page.offset / format.block_size as u64;
                return Err(ScrubError::Corrupt(format!(
                    "{} in block {block} of file {file}",
                    page.cause
                )));
            }
        }
        Ok(())
    }

    /// Returns after a checkpoint or restartpoint that began after the call.
    async fn flush_buffers(&self) -> Result<(), Error> {
        let checkpoint = async || {
            let session = self
                .scrubber
                .sessions
                .connect_with(CHECKPOINT_LIMIT)
                .await?;
            session.batch(CHECKPOINT_LIMIT, "CHECKPOINT").await?;
            let query = "SELECT CASE WHEN pg_is_in_recovery() THEN checkpoint_lsn::text END FROM pg_control_checkpoint()";
            let row = session.query_one(QUERY_LIMIT, query, &[]).await?;
            Ok::<Option<String>, Error>(row.get(0))
        };
        // On a standby, CHECKPOINT does nothing until another checkpoint record has been replayed.
        let restartpoint = checkpoint().await?;
        if restartpoint.is_some() {
            self.control.request_checkpoint();
            while checkpoint().await? == restartpoint {
                sleep(Duration::from_secs(1)).await;
            }
        }
        Ok(())
    }
}

fn note_zero_page(zeroed: &mut Vec<Gap>, segment: Segment, block: u32) {
    if let Some(last) = zeroed.last_mut()
        && (last.segment, last.blocks.end) == (segment, block)
    {
        last.blocks.end += 1;
    } else if segment.is_main_fork() && zeroed.len() < MAX_ZEROED {
        zeroed.push(Gap {
            segment,
            blocks: block..block + 1,
            is_zeroed: true,
        });
    }
}

fn read_chunk(
    path: &Path,
    (offset, length): (u64, usize),
    format: PageFormat,
    first_block: u32,
) -> io::Result<Chunk> {
    let mut chunk = Chunk::default();
    let mut buffer = vec![0; length + ALIGNMENT];
    let start = buffer.as_ptr().align_offset(ALIGNMENT);
    let buffer = &mut buffer[start..start + length];
    let read = match read_uncached(path, buffer, offset) {
        Err(error) if is_media_error(&error) => {
            chunk.bad.push(BadPage {
                offset,
                cause: error.to_string(),
                contents: Vec::new(),
            });
            0
        }
        read => read?,
    };
    let pages = buffer[..read]
        .chunks(format.block_size)
        .zip((offset..).step_by(format.block_size));
    for (page, offset) in pages {
        let block = (offset / format.block_size as u64) as u32;
        if page.iter().all(|byte| *byte == 0) {
            chunk.zero_blocks.push(block);
        } else if let Err(error) = format.verify(page, first_block.wrapping_add(block)) {
            chunk.bad.push(BadPage {
                offset,
                cause: error.to_string(),
                contents: page.to_vec(),
            });
        }
    }
    Ok(chunk)
}

fn is_media_error(error: &io::Error) -> bool {
    let errno = error.raw_os_error().map(Errno::from_raw);
    matches!(
        errno,
        Some(Errno::EIO | Errno::ENODATA | Errno::EILSEQ | Errno::EUCLEAN | Errno::EBADMSG)
    )
}

/// Bypasses the page cache where possible: it would hide damage on the disk, and a scrub would
/// evict the server's working set from it.
fn read_uncached(path: &Path, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
    let direct = OpenOptions::new()
        .read(true)
        .custom_flags(OFlag::O_DIRECT.bits())
        .open(path);
    let mut read = match direct.and_then(|file| file.read_at(buffer, offset)) {
        Err(error) if error.kind() == ErrorKind::InvalidInput => 0,
        read => read?,
    };
    // A short read means the end of the file, or an error that only the next read reports.
    while read < buffer.len() {
        match File::open(path)?.read_at(&mut buffer[read..], offset + read as u64)? {
            0 => break,
            more => read += more,
        }
    }
    Ok(read)
}
