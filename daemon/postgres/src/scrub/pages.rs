//! Reads every relation file and verifies its pages.
//!
//! An invalid page is not always damage. It can be read during a write, and after a crash or a clone
//! a torn page stays on disk until its buffer is flushed. It counts only if a checkpoint leaves it
//! unchanged.

use std::fs::{self, File, OpenOptions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use cluster_core::model::operations::page::PageFormat;
use cluster_host::files::{self, if_exists};
use nix::errno::Errno;
use nix::fcntl::OFlag;
use tokio::time::{sleep, timeout};

use super::{Error, QUERY_LIMIT, ScrubError, ScrubRun};

/// The size of one read; a multiple of every block size.
const CHUNK: usize = 1 << 20;
/// The buffer alignment that direct I/O needs.
const ALIGNMENT: usize = 4096;
/// A concurrent write usually ends within this time, which saves a checkpoint.
const REREAD_AFTER: Duration = Duration::from_millis(200);
/// A delayed standby depends on checkpoints that the primary made earlier.
const CHECKPOINT_LIMIT: Duration = Duration::from_secs(3600);

const LAYOUT: &str = "\
SELECT database_block_size, blocks_per_segment, current_setting('data_checksums') = 'on', \
  catalog_version_no FROM pg_control_init(), pg_control_system()";

/// One segment file of a relation fork.
struct Segment {
    path: PathBuf,
    number: u32,
    bytes: u64,
}

/// An invalid or unreadable page.
#[derive(PartialEq)]
struct BadPage {
    offset: u64,
    cause: String,
    contents: Vec<u8>,
}

impl ScrubRun<'_> {
    pub(super) async fn check_pages(&mut self) -> Result<(), ScrubError> {
        let session = self.scrubber.sessions.shared().await?;
        let row = session.query_one(QUERY_LIMIT, LAYOUT, &[]).await?;
        drop(session);
        let number = |column: usize| row.get::<_, i32>(column).unsigned_abs();
        let format = PageFormat {
            block_size: number(0) as usize,
            has_checksums: row.get(2),
        };
        self.coverage.has_checksums = format.has_checksums;
        let data_dir = &self.scrubber.options.data_dir;
        let version = format!("PG_{}_{}", self.scrubber.major.0, number(3));
        for directory in
            blocking(data_dir, move |root| database_directories(root, &version)).await?
        {
            for segment in blocking(&directory, segments).await? {
                let first_block = segment.number.wrapping_mul(number(1));
                self.check_segment(&segment, format, first_block).await?;
                self.coverage.bytes += segment.bytes;
                if directory.starts_with(data_dir.join("pg_tblspc")) {
                    self.coverage.tablespace_bytes += segment.bytes;
                }
            }
        }
        Ok(())
    }

    async fn check_segment(
        &mut self,
        segment: &Segment,
        format: PageFormat,
        first_block: u32,
    ) -> Result<(), ScrubError> {
        for offset in (0..segment.bytes).step_by(CHUNK) {
            let length = CHUNK
                .min((segment.bytes - offset) as usize)
                .next_multiple_of(format.block_size);
            self.throttle(length as u64).await;
            let read = || {
                blocking(&segment.path, move |path| {
                    bad_pages(path, (offset, length), format, first_block)
                })
            };
            if read().await?.is_empty() {
                continue;
            }
            sleep(REREAD_AFTER).await;
            let before = read().await?;
            if before.is_empty() {
                continue;
            }
            let data_dir = &self.scrubber.options.data_dir;
            let file = segment
                .path
                .strip_prefix(data_dir)
                .unwrap_or(&segment.path)
                .display();
            timeout(CHECKPOINT_LIMIT, self.flush_buffers())
                .await
                .map_err(|_| {
                    ScrubError::Incomplete(format!(
                        "file {file} has an invalid page, and no checkpoint completed to confirm it"
                    ))
                })??;
            if let Some(page) = read().await?.iter().find(|page| before.contains(page)) {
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

async fn blocking<T: Send + 'static>(
    path: &Path,
    read: impl FnOnce(&Path) -> io::Result<T> + Send + 'static,
) -> Result<T, Error> {
    let owned = path.to_owned();
    let result = tokio::task::spawn_blocking(move || read(&owned)).await;
    result
        .unwrap_or_else(|error| Err(error.into()))
        .map_err(Error::file("read", path))
}

/// The entries of a directory whose name `parse` accepts.
fn entries(directory: &Path, parse: fn(&str) -> Option<u32>) -> io::Result<Vec<(PathBuf, u32)>> {
    let names = if_exists(files::names(directory))?.unwrap_or_default();
    let numbered = |name: &String| Some((directory.join(name), parse(name)?));
    Ok(names.iter().filter_map(numbered).collect())
}

fn database_directories(data_dir: &Path, version: &str) -> io::Result<Vec<PathBuf>> {
    let oid = |name: &str| name.parse().ok();
    let tablespaces = entries(&data_dir.join("pg_tblspc"), oid)?.into_iter();
    let mut found = vec![data_dir.join("global")];
    for parent in tablespaces
        .map(|(link, _)| link.join(version))
        .chain([data_dir.join("base")])
    {
        found.extend(entries(&parent, oid)?.into_iter().map(|(path, _)| path));
    }
    Ok(found)
}

fn segments(directory: &Path) -> io::Result<Vec<Segment>> {
    let mut found = Vec::new();
    for (path, number) in entries(directory, segment_number)? {
        if let Some(metadata) = if_exists(fs::metadata(&path))? {
            found.push(Segment {
                path,
                number,
                bytes: metadata.len(),
            });
        }
    }
    Ok(found)
}

/// Parses `FILENODE[_FORK][.SEGMENT]`. Temporary relations and other files do not match.
fn segment_number(name: &str) -> Option<u32> {
    let (fork, segment) = name.split_once('.').unwrap_or((name, "0"));
    let filenode = ["_fsm", "_vm", "_init"]
        .iter()
        .find_map(|suffix| fork.strip_suffix(suffix));
    filenode.unwrap_or(fork).parse::<u32>().ok()?;
    segment.parse().ok()
}

fn bad_pages(
    path: &Path,
    (offset, length): (u64, usize),
    format: PageFormat,
    first_block: u32,
) -> io::Result<Vec<BadPage>> {
    let mut buffer = vec![0; length + ALIGNMENT];
    let start = buffer.as_ptr().align_offset(ALIGNMENT);
    let buffer = &mut buffer[start..start + length];
    let read = match if_exists(read_uncached(path, buffer, offset)) {
        Err(error) if is_media_error(&error) => {
            return Ok(vec![BadPage {
                offset,
                cause: error.to_string(),
                contents: Vec::new(),
            }]);
        }
        read => read?.unwrap_or(0),
    };
    let pages = buffer[..read]
        .chunks(format.block_size)
        .zip((offset..).step_by(format.block_size));
    let bad = pages.filter_map(|(page, offset)| {
        let block = first_block.wrapping_add((offset / format.block_size as u64) as u32);
        let cause = format.verify(page, block).err()?.to_string();
        Some(BadPage {
            offset,
            cause,
            contents: page.to_vec(),
        })
    });
    Ok(bad.collect())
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

#[cfg(test)]
mod tests {
    use super::segment_number;

    #[test]
    fn only_relation_files_are_read() {
        for (name, number) in [
            ("16384", 0),
            ("16384.12", 12),
            ("16384_vm", 0),
            ("16384_fsm.1", 1),
        ] {
            assert_eq!(segment_number(name), Some(number), "{name}");
        }
        for name in [
            "t3_16384",
            "PG_VERSION",
            "pg_internal.init.77",
            "16384.bak",
            "16384_old",
        ] {
            assert_eq!(segment_number(name), None, "{name}");
        }
    }
}
