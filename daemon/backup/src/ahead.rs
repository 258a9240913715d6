//! Segments that recovery will ask for, fetched while it replays the ones before.
//!
//! Recovery runs one command a segment and waits for it. Each leaves the next ones to a process that goes on beside
//! recovery, several at once, and ends when enough lie ready: the folder never holds more than [`ROOM`]. PostgreSQL
//! stops it together with recovery, as both are in one process group.

use std::fs::{self, File};
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result};
use clap::Args;
use cluster_backup::lineage::{Segment, SegmentSize};
use cluster_backup::names::WalName;
use cluster_backup::restore::AHEAD;
use cluster_backup::{Repository, wal};
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use rustix::fs::{FlockOperation, flock};

use crate::fetch_command::Archive;

/// So much lies ready at most. Unit: bytes. Judgement: at a replay of 100 MB a second it covers a second of a store that
/// stands still.
const ROOM: u64 = 128 << 20;
/// So many segments at most: small ones are fetched faster than they are asked for.
const MOST: u64 = 32;
/// So many are fetched at once.
const AT_ONCE: usize = 4;
/// Nothing is fetched ahead on a volume that has not so many times the room.
const SPARE: u64 = 4;
/// How often a segment that is on its way is looked for.
const LOOK: Duration = Duration::from_millis(5);

/// Held by the process that fetches.
const LOCK: &str = "lock";
/// The newest segment that recovery has asked for.
const ASKED: &str = "asked";

/// What the process is told.
#[derive(Args)]
pub struct Flags {
    #[command(flatten)]
    archive: Archive,
    /// Size of a segment, in bytes.
    #[arg(long)]
    segment: u64,
    /// Where to.
    folder: PathBuf,
}

/// The folder.
pub struct Ahead(PathBuf);

impl Ahead {
    /// On the volume of the file that recovery waits for.
    pub fn beside(path: &Path) -> Ahead {
        Ahead(path.with_file_name(AHEAD))
    }

    /// Puts a segment in place that lies ready, or is on its way; false when it is to be fetched.
    pub fn take(&self, name: &WalName, to: &Path) -> bool {
        let file = self.0.join(name.as_str());
        loop {
            let is_coming = wal::unfinished(&file).exists() && self.lock().is_none();
            if fs::rename(&file, to).is_ok() {
                return true;
            }
            if !is_coming {
                return false;
            }
            std::thread::sleep(LOOK);
        }
    }

    /// Tells how far recovery is, and has the next segments fetched. `path` holds the one that was asked for.
    pub fn go_on(&self, archive: &Archive, name: &WalName, path: &Path) -> Result<()> {
        let bytes = fs::metadata(path).context("look at the segment")?.len();
        let size = SegmentSize::new(bytes).context("it has no size of a segment")?;
        fs::create_dir_all(&self.0).context("make the folder")?;
        let told = self.0.join(format!("{ASKED}.new"));
        fs::write(&told, name.as_str()).context("tell how far recovery is")?;
        fs::rename(&told, self.0.join(ASKED)).context("tell how far recovery is")?;
        let ready = self.ready(name)?;
        if ready > depth(size) / 2 || self.lock().is_none() {
            return Ok(());
        }
        let mut command = Command::new(std::env::current_exe()?);
        command.arg("ahead");
        command.args(crate::passed_on(&archive.repository, &archive.unlock)?);
        command.args(["--database", &archive.database.to_string()]);
        command.args(["--segment", &size.bytes().to_string()]);
        command.arg(&self.0).stdin(Stdio::null());
        // Recovery must not wait until somebody closes what it reads.
        command.stdout(Stdio::null()).stderr(Stdio::null());
        command.spawn().context("start a process")?;
        Ok(())
    }

    /// How many segments lie ready; removes what recovery has passed.
    fn ready(&self, asked: &WalName) -> Result<u64> {
        let mut count = 0;
        for entry in fs::read_dir(&self.0).context("read the folder")? {
            let name = entry?.file_name().to_string_lossy().into_owned();
            match WalName::parse(&name) {
                Ok(name) if name <= *asked => drop(fs::remove_file(self.0.join(name.as_str()))),
                Ok(_) => count += 1,
                Err(_) => {}
            }
        }
        Ok(count)
    }

    /// None while another process fetches.
    fn lock(&self) -> Option<OwnedFd> {
        let file = OwnedFd::from(File::create(self.0.join(LOCK)).ok()?);
        let locked = flock(&file, FlockOperation::NonBlockingLockExclusive);
        locked.is_ok().then_some(file)
    }

    fn asked(&self, size: SegmentSize) -> Option<Segment> {
        let name = fs::read_to_string(self.0.join(ASKED)).ok()?;
        size.segment(&WalName::parse(&name).ok()?)
    }

    /// Fetches until enough lies ready, the archive ends, or something fails: recovery then asks for it itself, and tells.
    async fn fill(&self, repository: &Repository, database: u64, size: SegmentSize) {
        let mut under_way = FuturesUnordered::new();
        let mut is_over = false;
        let mut newest: Option<Segment> = None;
        while let Some(asked) = self.asked(size) {
            while !is_over && under_way.len() < AT_ONCE {
                let Some(next) = next(asked, newest, depth(size)) else {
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
                // Whoever asks for it now waits.
                if File::create(wal::unfinished(&file)).is_err() {
                    return;
                }
                under_way.push(async move {
                    let fetched = wal::fetch(repository, database, &name, &file).await;
                    let is_there = matches!(fetched, Ok(true));
                    if !is_there {
                        let _ = fs::remove_file(wal::unfinished(&file));
                    }
                    is_there
                });
            }
            match under_way.next().await {
                Some(is_there) => is_over |= !is_there,
                None => return,
            }
        }
    }
}

/// Removes the prefetched segments of a stopped server, after its prefetcher has exited.
pub fn discard(data: &Path) -> std::io::Result<()> {
    let folder = data.join("pg_wal").join(AHEAD);
    if !folder.try_exists()? {
        return Ok(());
    }
    let lock = File::create(folder.join(LOCK))?;
    flock(&lock, FlockOperation::LockExclusive)?;
    // A prefetcher that is only starting would create its lock file again.
    let discarded = folder.with_extension("discarded");
    fs::rename(folder, &discarded)?;
    fs::remove_dir_all(discarded)
}

/// How many segments lie ready at most.
fn depth(size: SegmentSize) -> u64 {
    (ROOM / size.bytes()).clamp(1, MOST)
}

/// What to fetch after `newest`, with recovery at `asked`; none when that is far enough.
fn next(asked: Segment, newest: Option<Segment>, depth: u64) -> Option<Segment> {
    let newest = newest.filter(|it| it.timeline == asked.timeline);
    let number = newest.map_or(asked.number, |it| it.number.max(asked.number)) + 1;
    let timeline = asked.timeline;
    (number <= asked.number + depth).then_some(Segment { timeline, number })
}

/// Fetches what comes next.
pub async fn run(flags: &Flags) -> Result<()> {
    let ahead = Ahead(flags.folder.clone());
    let size = SegmentSize::new(flags.segment).context("no size of a segment")?;
    let Some(_lock) = ahead.lock() else {
        return Ok(());
    };
    let volume = rustix::fs::statvfs(&ahead.0).context("how much room there is")?;
    let free = volume.f_bavail.saturating_mul(volume.f_frsize);
    if free < SPARE * depth(size) * size.bytes() {
        return Ok(());
    }
    let archive = &flags.archive;
    let repository = archive.repository.open_unchecked(&archive.unlock)?;
    ahead.fill(&repository, archive.database, size).await;
    Ok(())
}

#[cfg(test)]
mod tests {
    use cluster_core::model::TimelineId;

    use super::*;

    fn at(timeline: u32, number: u64) -> Segment {
        let timeline = TimelineId(timeline);
        Segment { timeline, number }
    }

    #[test]
    fn what_lies_ready_is_bounded_and_follows_recovery() {
        assert_eq!(next(at(1, 7), None, 2), Some(at(1, 8)));
        assert_eq!(next(at(1, 7), Some(at(1, 8)), 2), Some(at(1, 9)));
        assert_eq!(next(at(1, 7), Some(at(1, 9)), 2), None);
        // Recovery was faster, or has gone over to another timeline.
        assert_eq!(next(at(1, 20), Some(at(1, 9)), 2), Some(at(1, 21)));
        assert_eq!(next(at(3, 8), Some(at(1, 9)), 2), Some(at(3, 9)));
        let depth = |bytes| depth(SegmentSize::new(bytes).expect("a size"));
        assert_eq!(
            (depth(1 << 20), depth(16 << 20), depth(1 << 30)),
            (32, 8, 1)
        );
    }
}
