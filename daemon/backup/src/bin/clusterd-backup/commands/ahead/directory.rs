//! The directory in which the prefetch process hands segments to `restore_command`.
//!
//! Nothing in it is synced, because PostgreSQL syncs each file that it restores. A crash can leave a
//! segment with holes, which recovery would take for the end of WAL. So each one has its checksum in
//! its name, and is used only if that matches.

use std::fs::{self, File};
use std::io::{self, Read as _};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use cluster_backup::format::names::WalName;
use cluster_backup::restore::PREFETCH_DIR;

/// How often to check for a segment that is being downloaded.
const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// The lock file that the prefetch process holds.
const LOCK: &str = "lock";
/// The file that names the newest segment recovery has requested.
const ASKED: &str = "asked";

/// The directory of prefetched segments.
pub struct PrefetchDir(pub(super) PathBuf);

/// A file of a segment.
struct Entry {
    name: WalName,
    path: PathBuf,
    /// `None` until the download is complete.
    checksum: Option<u32>,
}

impl PrefetchDir {
    /// Uses a directory next to `path`, the file that recovery waits for, so both are on one
    /// volume.
    pub fn next_to(path: &Path) -> PrefetchDir {
        PrefetchDir(path.with_file_name(PREFETCH_DIR))
    }

    /// Moves a prefetched segment to `to`, waiting if it is being downloaded. Returns false if the
    /// caller has to fetch it.
    pub fn take(&self, name: &WalName, to: &Path) -> bool {
        loop {
            let mut own = self.entries().unwrap_or_default();
            own.retain(|entry| entry.name == *name);
            if let Some(ready) = own.iter().find(|entry| entry.checksum.is_some()) {
                return checksum(&ready.path).ok() == ready.checksum
                    && fs::rename(&ready.path, to).is_ok();
            }
            if own.is_empty() || self.lock().is_some() {
                return false;
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    /// The segments that are ready. Removes those that recovery has passed.
    pub(super) fn ready_after(&self, requested: &WalName) -> io::Result<Vec<WalName>> {
        let mut ready = Vec::new();
        for entry in self.entries()? {
            if entry.name <= *requested {
                let _ = fs::remove_file(entry.path);
            } else if entry.checksum.is_some() {
                ready.push(entry.name);
            }
        }
        Ok(ready)
    }

    fn entries(&self) -> io::Result<Vec<Entry>> {
        let entry = |file: String| {
            let (name, suffix) = file.split_once('.').unwrap_or((&file, ""));
            Some(Entry {
                name: WalName::parse(name).ok()?,
                path: self.0.join(&file),
                checksum: u32::from_str_radix(suffix, 16).ok(),
            })
        };
        let files = cluster_host::files::names(&self.0)?;
        Ok(files.into_iter().filter_map(entry).collect())
    }

    /// Returns `None` while another process is prefetching.
    pub(super) fn lock(&self) -> Option<File> {
        let file = self.open(LOCK).ok()?;
        file.try_lock().is_ok().then_some(file)
    }

    /// Overwrites the previous name, which has the same length. On ext4, replacing the file would
    /// write it to disk.
    pub(super) fn record_request(&self, name: &WalName) -> io::Result<()> {
        let file = self.open(ASKED)?;
        file.lock()?;
        file.write_all_at(name.as_str().as_bytes(), 0)
    }

    pub(super) fn last_requested(&self) -> Option<WalName> {
        let file = File::open(self.0.join(ASKED)).ok()?;
        file.lock_shared().ok()?;
        WalName::parse(&io::read_to_string(file).ok()?).ok()
    }

    fn open(&self, name: &str) -> io::Result<File> {
        let mut options = File::options();
        options.write(true).create(true).truncate(false);
        options.open(self.0.join(name))
    }
}

/// Offers a downloaded segment to recovery, and returns its new path.
pub(super) fn publish(downloaded: &Path) -> io::Result<PathBuf> {
    let ready = downloaded.with_extension(format!("{:08x}", checksum(downloaded)?));
    fs::rename(downloaded, &ready)?;
    Ok(ready)
}

fn checksum(path: &Path) -> io::Result<u32> {
    let (mut file, mut buffer, mut crc) = (File::open(path)?, vec![0; 64 << 10], 0);
    while let read @ 1.. = file.read(&mut buffer)? {
        crc = crc32c::crc32c_append(crc, &buffer[..read]);
    }
    Ok(crc)
}

/// Removes the prefetched segments of a stopped server, after its prefetcher has exited.
pub fn discard(data: &Path) -> io::Result<()> {
    let prefetched = PrefetchDir(data.join("pg_wal").join(PREFETCH_DIR));
    let dir = &prefetched.0;
    if !dir.try_exists()? {
        return Ok(());
    }
    cluster_host::files::if_exists(fs::remove_file(dir.join(ASKED)))?;
    let lock = prefetched.open(LOCK)?;
    lock.lock()?;
    // A prefetcher that is only starting would create its lock file again.
    let discarded = dir.with_extension("discarded");
    fs::rename(dir, &discarded)?;
    fs::remove_dir_all(discarded)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn segment(number: u32) -> WalName {
        WalName::parse(&format!("{:08X}{number:016X}", 1)).unwrap()
    }

    fn prefetch(dir: &PrefetchDir, number: u32) -> PathBuf {
        let file = dir.0.join(segment(number).as_str());
        fs::write(&file, vec![7; 200_000]).unwrap();
        publish(&file).unwrap()
    }

    #[test]
    fn a_segment_that_a_crash_has_damaged_is_not_used() {
        let temporary = tempfile::tempdir().unwrap();
        let dir = PrefetchDir(temporary.path().to_owned());
        let to = dir.0.join("RECOVERYXLOG");
        let open = |number| File::options().write(true).open(prefetch(&dir, number));
        open(1).unwrap().write_all_at(&[0; 4096], 150_000).unwrap();
        open(2).unwrap().set_len(0).unwrap();
        // The process died before it had published this one.
        fs::write(dir.0.join(segment(3).as_str()), "unverified").unwrap();
        for number in 1..=3 {
            assert!(!dir.take(&segment(number), &to), "{number}");
            assert!(!to.exists());
        }
        prefetch(&dir, 4);
        assert!(dir.take(&segment(4), &to));
        assert!(fs::read(&to).unwrap() == vec![7; 200_000]);
    }

    #[test]
    fn passed_segments_are_removed() {
        let temporary = tempfile::tempdir().unwrap();
        let dir = PrefetchDir(temporary.path().to_owned());
        let (passed, later) = (prefetch(&dir, 1), prefetch(&dir, 3));
        for number in [0x10, 2] {
            dir.record_request(&segment(number)).unwrap();
        }
        let requested = dir.last_requested().unwrap();
        assert_eq!(dir.ready_after(&requested).unwrap(), [segment(3)]);
        assert!(!passed.exists() && later.exists());
    }
}
