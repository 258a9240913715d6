//! `clusterd-backup ahead`: prefetches WAL segments while recovery replays earlier ones.
//!
//! Recovery runs `restore_command` for one segment at a time and waits for it. Each invocation can
//! start a background process that fetches the next segments concurrently and pauses when enough are
//! ready, so the directory never holds more than [`MAX_PREFETCH_BYTES`]. The process is in
//! recovery's process group, so PostgreSQL stops both together.

mod directory;

use std::collections::VecDeque;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result};
use clap::Args;
use cluster_backup::format::limits::RecordedSettings;
use cluster_backup::format::lineage::{Segment, SegmentSize};
use cluster_backup::format::names::WalName;
use cluster_backup::local::volume::start_writeback;
use cluster_backup::{Repository, wal};
use cluster_host::disk_space::FreeSpace;
use cluster_host::executable;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::time::{Instant, sleep, timeout};

use crate::commands::fetch::ArchiveArgs;
pub use directory::{PrefetchDir, discard};

/// At a replay rate of 100 MB/s this covers a one-second stall of the object store.
const MAX_PREFETCH_BYTES: u64 = 128 << 20;
/// Small segments are fetched faster than recovery requests them, so their number is capped too.
const MAX_PREFETCH_SEGMENTS: u64 = 32;
/// How long the process waits for recovery to advance. Another one would have to connect again.
const LINGER: Duration = Duration::from_secs(2);
/// Prefetching is skipped unless the volume has this multiple of the prefetch size free.
const FREE_SPACE_FACTOR: u64 = 4;
/// How often the process checks whether recovery has advanced.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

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

impl PrefetchDir {
    /// On recovery's first request, starts to prefetch while the caller fetches `name` itself.
    /// PostgreSQL runs `restore_command` in the data directory.
    pub fn begin(&self, archive: &ArchiveArgs, name: &WalName) -> Result<()> {
        if self.0.exists() {
            return Ok(());
        }
        // Without the segment size, prefetching begins after this request.
        let Ok(settings) = RecordedSettings::read(Path::new(".")) else {
            return Ok(());
        };
        self.prefetch_after(archive, name, settings.segment_bytes.into())
    }

    /// Records the progress of recovery and starts a prefetch process if one is needed. `path`
    /// holds the requested segment.
    pub fn advance(&self, archive: &ArchiveArgs, name: &WalName, path: &Path) -> Result<()> {
        let segment = fs::metadata(path).context("could not stat the WAL segment")?;
        self.prefetch_after(archive, name, segment.len())
    }

    fn prefetch_after(&self, archive: &ArchiveArgs, name: &WalName, bytes: u64) -> Result<()> {
        let size = SegmentSize::new(bytes).context("invalid WAL segment size")?;
        fs::create_dir_all(&self.0).context("could not create the prefetch directory")?;
        self.record_request(name)
            .context("could not record recovery progress")?;
        let ready = self.ready_after(name);
        let ready = ready.context("could not read the prefetch directory")?;
        if ready.len() as u64 > depth(size) / 2 || self.lock().is_none() {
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

    /// Keeps ahead of recovery until that ends or stalls. After a missing segment or a failure,
    /// recovery fetches that segment itself and reports the error.
    async fn fill(&self, repository: &Repository, database: u64, size: SegmentSize) {
        let mut in_flight = FuturesUnordered::new();
        let mut failed: Option<Segment> = None;
        let mut active = Instant::now();
        let mut newest: Option<Segment> = None;
        let mut unwritten: VecDeque<PathBuf> = VecDeque::new();
        let earlier = self.last_requested().map(|name| self.ready_after(&name));
        let earlier = earlier.and_then(Result::ok).unwrap_or_default();
        while let Some(requested) = self.last_requested().and_then(|name| size.segment(&name)) {
            failed.take_if(|at| at.timeline != requested.timeline || at.number <= requested.number);
            while failed.is_none() && in_flight.len() < repository.requests() {
                let Some(next) = next(requested, newest, depth(size)) else {
                    break;
                };
                newest = Some(next);
                let Ok(name) = WalName::parse(&size.name(next)) else {
                    return;
                };
                if earlier.contains(&name) {
                    continue;
                }
                let file = self.0.join(name.as_str());
                // The temporary file makes a request for this segment wait for the download.
                if File::create(wal::temporary_path(&file)).is_err() {
                    return;
                }
                in_flight.push(async move {
                    let ready = download(repository, database, &name, &file).await;
                    ready.ok_or(next)
                });
            }
            match timeout(POLL_INTERVAL, in_flight.next()).await {
                Ok(Some(outcome)) => {
                    match outcome {
                        Ok(ready) => unwritten.push_back(ready),
                        Err(segment) => failed = failed.or(Some(segment)),
                    }
                    unwritten.drain(..unwritten.len().saturating_sub(depth(size) as usize));
                    active = Instant::now();
                }
                // Recovery is the slower one, and would otherwise wait for the disk when it syncs.
                Ok(None) if let Some(ready) = unwritten.pop_front() => {
                    if let Ok(file) = File::open(ready) {
                        start_writeback(&file, 0, size.bytes());
                    }
                }
                Ok(None) if active.elapsed() >= LINGER => return,
                Ok(None) => sleep(POLL_INTERVAL).await,
                Err(_still_fetching) => {}
            }
        }
    }
}

/// Fetches and publishes a segment. Returns its path, or leaves nothing for a request to wait for.
async fn download(
    repository: &Repository,
    database: u64,
    name: &WalName,
    file: &Path,
) -> Option<PathBuf> {
    if let Ok(true) = wal::fetch(repository, database, name, file).await {
        let downloaded = file.to_owned();
        let published = tokio::task::spawn_blocking(move || directory::publish(&downloaded));
        if let Ok(Ok(ready)) = published.await {
            return Some(ready);
        }
    }
    let _ = fs::remove_file(wal::temporary_path(file));
    let _ = fs::remove_file(file);
    None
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
