//! `clusterd-backup ahead`: prefetches WAL segments while recovery replays earlier ones.
//!
//! Recovery runs `restore_command` for one segment at a time and waits for it. Each invocation can
//! start a background process that fetches the next segments concurrently and pauses when enough are
//! ready, so the directory never holds more than [`MAX_PREFETCH_BYTES`]. The process is in
//! recovery's process group, so PostgreSQL stops both together.

use std::fs::{self, File};
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result};
use clap::Args;
use cluster_backup::format::lineage::{Segment, SegmentSize};
use cluster_backup::format::names::WalName;
use cluster_backup::restore::PREFETCH_DIR;
use cluster_backup::{Repository, wal};
use cluster_host::atomic_file::{self, Options};
use cluster_host::disk_space::FreeSpace;
use cluster_host::executable;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use rustix::fs::{FlockOperation, flock};
use tokio::time::{Instant, sleep, timeout};

use crate::commands::fetch::ArchiveArgs;

/// At a replay rate of 100 MB/s this covers a one-second stall of the object store.
const MAX_PREFETCH_BYTES: u64 = 128 << 20;
/// Small segments are fetched faster than recovery requests them, so their number is capped too.
const MAX_PREFETCH_SEGMENTS: u64 = 32;
/// How long the process waits for recovery to advance. Another one would have to connect again.
const LINGER: Duration = Duration::from_secs(2);
/// Prefetching is skipped unless the volume has this multiple of the prefetch size free.
const FREE_SPACE_FACTOR: u64 = 4;
/// How often to check for a segment that is being downloaded.
const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// The lock file that the prefetch process holds.
const LOCK: &str = "lock";
/// The file that names the newest segment recovery has requested.
const ASKED: &str = "asked";

/// Arguments of `ahead`.
#[derive(Args)]
pub struct Flags {
    #[command(flatten)]
    archive: ArchiveArgs,
    /// Set the WAL segment size, in bytes.
    #[arg(long)]
    segment: u64,
    /// Store the segments in this directory.
    folder: PathBuf,
}

/// The directory of prefetched segments.
pub struct PrefetchDir(PathBuf);

impl PrefetchDir {
    /// Uses a directory next to `path`, the file that recovery waits for, so both are on one
    /// volume.
    pub fn next_to(path: &Path) -> PrefetchDir {
        PrefetchDir(path.with_file_name(PREFETCH_DIR))
    }

    /// Moves a prefetched segment to `to`, waiting if it is being downloaded. Returns false if the
    /// caller has to fetch it.
    pub fn take(&self, name: &WalName, to: &Path) -> bool {
        let file = self.0.join(name.as_str());
        loop {
            let is_downloading = wal::temporary_path(&file).exists() && self.lock().is_none();
            if fs::rename(&file, to).is_ok() {
                return true;
            }
            if !is_downloading {
                return false;
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    /// Records the progress of recovery and starts a prefetch process if one is needed. `path`
    /// holds the requested segment.
    pub fn advance(&self, archive: &ArchiveArgs, name: &WalName, path: &Path) -> Result<()> {
        let bytes = fs::metadata(path)
            .context("could not stat the WAL segment")?
            .len();
        let size = SegmentSize::new(bytes).context("invalid WAL segment size")?;
        fs::create_dir_all(&self.0).context("could not create the prefetch directory")?;
        let asked = name.as_str().as_bytes();
        atomic_file::replace(&self.0.join(ASKED), asked, Options::unsynced())
            .context("could not record recovery progress")?;
        let ready = self.count_ready(name)?;
        if ready > depth(size) / 2 || self.lock().is_none() {
            return Ok(());
        }
        let mut command = Command::new(executable::path()?);
        command.arg("ahead");
        command.args(crate::repository_arguments(
            &archive.repository,
            &archive.unlock,
        )?);
        command.args(["--database", &archive.database.to_string()]);
        command.args(["--segment", &size.bytes().to_string()]);
        command.arg(&self.0).stdin(Stdio::null());
        // Recovery must not wait for the child to close inherited pipes.
        command.stdout(Stdio::null()).stderr(Stdio::null());
        command
            .spawn()
            .context("could not start the prefetch process")?;
        Ok(())
    }

    /// Counts the prefetched segments, and removes those that recovery has passed.
    fn count_ready(&self, requested: &WalName) -> Result<u64> {
        let mut count = 0;
        for entry in fs::read_dir(&self.0).context("could not read the prefetch directory")? {
            let name = entry?.file_name().to_string_lossy().into_owned();
            match WalName::parse(&name) {
                Ok(name) if name <= *requested => drop(fs::remove_file(self.0.join(name.as_str()))),
                Ok(_) => count += 1,
                Err(_) => {}
            }
        }
        Ok(count)
    }

    /// Returns `None` while another process is prefetching.
    fn lock(&self) -> Option<OwnedFd> {
        let file = OwnedFd::from(File::create(self.0.join(LOCK)).ok()?);
        let locked = flock(&file, FlockOperation::NonBlockingLockExclusive);
        locked.is_ok().then_some(file)
    }

    fn last_requested(&self, size: SegmentSize) -> Option<Segment> {
        let name = fs::read_to_string(self.0.join(ASKED)).ok()?;
        size.segment(&WalName::parse(&name).ok()?)
    }

    /// Keeps ahead of recovery until that ends or stalls. After a missing segment or a failure,
    /// recovery fetches that segment itself and reports the error.
    async fn fill(&self, repository: &Repository, database: u64, size: SegmentSize) {
        let mut in_flight = FuturesUnordered::new();
        let mut failed: Option<Segment> = None;
        let mut active = Instant::now();
        let mut newest: Option<Segment> = None;
        while let Some(requested) = self.last_requested(size) {
            failed.take_if(|at| at.timeline != requested.timeline || at.number <= requested.number);
            while failed.is_none() && in_flight.len() < repository.requests() {
                let Some(next) = next(requested, newest, depth(size)) else {
                    break;
                };
                newest = Some(next);
                let Ok(name) = WalName::parse(&size.name(next)) else {
                    return;
                };
                let file = self.0.join(name.as_str());
                if file.exists() {
                    continue;
                }
                // The temporary file makes a request for this segment wait for the download.
                if File::create(wal::temporary_path(&file)).is_err() {
                    return;
                }
                in_flight.push(async move {
                    let fetched = wal::fetch(repository, database, &name, &file).await;
                    let is_fetched = matches!(fetched, Ok(true));
                    if !is_fetched {
                        let _ = fs::remove_file(wal::temporary_path(&file));
                    }
                    (!is_fetched).then_some(next)
                });
            }
            match timeout(5 * POLL_INTERVAL, in_flight.next()).await {
                Ok(Some(failure)) => {
                    failed = failed.or(failure);
                    active = Instant::now();
                }
                Ok(None) if active.elapsed() >= LINGER => return,
                Ok(None) => sleep(5 * POLL_INTERVAL).await,
                Err(_still_fetching) => {}
            }
        }
    }
}

/// Removes the prefetched segments of a stopped server, after its prefetcher has exited.
pub fn discard(data: &Path) -> std::io::Result<()> {
    let dir = data.join("pg_wal").join(PREFETCH_DIR);
    if !dir.try_exists()? {
        return Ok(());
    }
    cluster_host::files::if_exists(fs::remove_file(dir.join(ASKED)))?;
    let lock = File::create(dir.join(LOCK))?;
    flock(&lock, FlockOperation::LockExclusive)?;
    // A prefetcher that is only starting would create its lock file again.
    let discarded = dir.with_extension("discarded");
    fs::rename(dir, &discarded)?;
    fs::remove_dir_all(discarded)
}

/// The maximum number of prefetched segments.
fn depth(size: SegmentSize) -> u64 {
    (MAX_PREFETCH_BYTES / size.bytes()).clamp(1, MAX_PREFETCH_SEGMENTS)
}

/// The segment to fetch after `newest`, or `None` if that is more than `depth` ahead of recovery.
fn next(requested: Segment, newest: Option<Segment>, depth: u64) -> Option<Segment> {
    let newest = newest.filter(|segment| segment.timeline == requested.timeline);
    let number = newest.map_or(requested.number, |segment| {
        segment.number.max(requested.number)
    }) + 1;
    let timeline = requested.timeline;
    (number <= requested.number + depth).then_some(Segment { timeline, number })
}

/// Runs the prefetch process.
pub async fn run(flags: &Flags) -> Result<()> {
    let ahead = PrefetchDir(flags.folder.clone());
    let size = SegmentSize::new(flags.segment).context("invalid WAL segment size")?;
    let Some(_lock) = ahead.lock() else {
        return Ok(());
    };
    if FreeSpace::of(&ahead.0)?.bytes < FREE_SPACE_FACTOR * depth(size) * size.bytes() {
        return Ok(());
    }
    let archive = &flags.archive;
    let repository = archive.open_promptly(0)?;
    ahead.fill(&repository, archive.database, size).await;
    Ok(())
}

#[cfg(test)]
mod tests {
    use cluster_core::TimelineId;

    use super::*;

    fn at(timeline: u32, number: u64) -> Segment {
        let timeline = TimelineId(timeline);
        Segment { timeline, number }
    }

    #[test]
    fn prefetch_is_bounded_and_follows_recovery() {
        assert_eq!(next(at(1, 7), None, 2), Some(at(1, 8)));
        assert_eq!(next(at(1, 7), Some(at(1, 8)), 2), Some(at(1, 9)));
        assert_eq!(next(at(1, 7), Some(at(1, 9)), 2), None);
        // Recovery overtook the prefetcher, or switched timelines.
        assert_eq!(next(at(1, 20), Some(at(1, 9)), 2), Some(at(1, 21)));
        assert_eq!(next(at(3, 8), Some(at(1, 9)), 2), Some(at(3, 9)));
        let depth = |bytes| depth(SegmentSize::new(bytes).expect("a size"));
        assert_eq!(
            (depth(1 << 20), depth(16 << 20), depth(1 << 30)),
            (32, 8, 1)
        );
    }
}
