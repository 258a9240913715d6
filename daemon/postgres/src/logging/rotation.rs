//! Rotates the file that receives the server's stderr.
//!
//! Every server process holds the file open for appending and none can reopen it, so it cannot be
//! renamed. Its beginning is copied to an archive and then removed in place.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Read, Seek, SeekFrom};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use cluster_host::files::if_exists;
use rustix::fs::{FallocateFlags, fallocate};

/// Size of an archive: a multiple of any file system's block size, as `COLLAPSE_RANGE` requires.
pub(super) const ARCHIVE_BYTES: u64 = 16 << 20;
/// Number of archives kept.
const ARCHIVES: u64 = 3;

/// Archive 1 is the newest.
pub(super) fn archive(log: &Path, number: u64) -> PathBuf {
    let mut name = log.as_os_str().to_owned();
    name.push(format!(".{number}"));
    name.into()
}

/// Archives the whole pieces of `size` bytes that end before `end`. Returns the bytes removed.
///
/// Some file systems can only truncate the whole file. `read_rest` is called just before that, for
/// what was appended after `end`.
pub(super) fn rotate(
    log: &Path,
    end: u64,
    size: u64,
    read_rest: impl FnOnce() -> io::Result<()>,
) -> io::Result<u64> {
    let pieces = end.saturating_sub(1) / size;
    if pieces == 0 {
        return Ok(0);
    }
    let mut file = OpenOptions::new().read(true).write(true).open(log)?;
    let mut kept = pieces.saturating_sub(ARCHIVES)..pieces;
    // The cap matters more than the archive: Raft's log shares this volume.
    if let Err(error) = kept.try_for_each(|piece| save(&mut file, log, piece * size, size)) {
        tracing::warn!(%error, "could not archive PostgreSQL's log; discarding its oldest part");
    }
    // Atomic with respect to appends, but only ext4 and XFS support it.
    if fallocate(&file, FallocateFlags::COLLAPSE_RANGE, 0, pieces * size).is_ok() {
        return Ok(pieces * size);
    }
    let copied =
        open_newest(log).and_then(|mut newest| io::copy(&mut (&file).take(2 * size), &mut newest));
    let read = read_rest();
    file.set_len(0)?;
    copied.and(read).map(|()| end)
}

fn save(file: &mut File, log: &Path, start: u64, size: u64) -> io::Result<()> {
    for number in (1..ARCHIVES).rev() {
        if_exists(fs::rename(archive(log, number), archive(log, number + 1)))?;
    }
    file.seek(SeekFrom::Start(start))?;
    io::copy(&mut file.take(size), &mut open_newest(log)?).map(drop)
}

fn open_newest(log: &Path) -> io::Result<File> {
    OpenOptions::new()
        .append(true)
        .create(true)
        .mode(0o600)
        .open(archive(log, 1))
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use super::*;

    #[test]
    fn archives_and_log_together_hold_the_newest_output() -> io::Result<()> {
        // A size that is not a multiple of the block size forces truncation.
        for size in [65536, 1000] {
            let directory = tempfile::tempdir()?;
            let log = directory.path().join("log");
            let mut server = OpenOptions::new().append(true).create(true).open(&log)?;
            let text: String = (0..99_999).map(|n| n.to_string() + "\n").collect();
            server.write_all(text.as_bytes())?;
            rotate(&log, text.len() as u64, size, || Ok(()))?;
            server.write_all(b"after\n")?;
            let files = [archive(&log, 3), archive(&log, 2), archive(&log, 1), log];
            let kept = files
                .iter()
                .map(fs::read_to_string)
                .collect::<io::Result<String>>()?;
            assert!((text + "after\n").ends_with(&kept));
            assert_eq!(kept.len() as u64 / size, ARCHIVES);
        }
        Ok(())
    }
}
