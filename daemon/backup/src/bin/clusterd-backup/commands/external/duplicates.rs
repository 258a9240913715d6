//! Decides whether an archiver refuses a file because it already has it, without a `restore_command`.
//!
//! A new primary submits the segments that its predecessor was not known to have archived. A refusal
//! of those looks like an outage, so the archiver is tested with a segment that it cannot have. A file
//! that it refuses both before and after accepting that segment is a duplicate.

use std::fs;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result};
use cluster_core::TimelineId;
use cluster_host::files::{self, if_exists};
use cluster_host::wal::{SegmentName, segments_in, timeline_of};
use tokio::time::Instant;

/// Names the files that the archiver got before PostgreSQL asked for them. They are not marked as done,
/// because the repository may need them too.
const DELIVERED: &str = "pg_wal/clusterd-delivered";
/// The daemon completes the first segment of a timeline within five seconds.
const PROBE_LIMIT: Duration = Duration::from_secs(10);
/// The refusals after the test that an archiver with occasional failures is unlikely to produce.
const RETRIES: usize = 3;

/// Whether the archiver already has this file, which is then forgotten.
pub fn take_delivered(name: &str) -> Result<bool> {
    let removed = if_exists(fs::remove_file(Path::new(DELIVERED).join(name)))?;
    // It fails while other files remain.
    let _ = fs::remove_dir(DELIVERED);
    Ok(removed.is_some())
}

/// Settles all waiting files of earlier timelines after `refused` has failed. Returns whether that one
/// is archived.
pub fn settle(refused: &str, deliver: impl Fn(&str) -> Result<bool>) -> Result<bool> {
    let newest = segments_in(Path::new("pg_wal"))?.into_iter().max();
    let current = newest.context("pg_wal has no segment")?.timeline;
    let is_inherited = |name: &str| timeline_of(name).is_some_and(|it| it < current);
    if !is_inherited(refused) {
        return Ok(false);
    }
    let Some(probe) = await_segment(current)? else {
        return Ok(false);
    };
    let attempt = |names: Vec<String>| -> Result<Vec<String>> {
        let mut failed = Vec::new();
        for name in names {
            match deliver(&name)? {
                true => mark(&name)?,
                false => failed.push(name),
            }
        }
        Ok(failed)
    };
    let mut names = attempt(
        waiting()?
            .into_iter()
            .filter(|it| is_inherited(it))
            .collect(),
    )?;
    if attempt(vec![probe])?.is_empty() {
        for _ in 0..RETRIES {
            names = attempt(names)?;
        }
        for name in names {
            eprintln!(
                "clusterd-backup: archive_command accepts new files but not {name}, so the previous primary has archived it"
            );
            mark(&name)?;
        }
    }
    take_delivered(refused)
}

fn await_segment(timeline: TimelineId) -> Result<Option<String>> {
    let deadline = Instant::now() + PROBE_LIMIT;
    loop {
        let is_new =
            |name: &String| SegmentName::parse(name).is_some_and(|it| it.timeline == timeline);
        let found = waiting()?.into_iter().find(is_new);
        if found.is_some() || Instant::now() > deadline {
            return Ok(found);
        }
        std::thread::sleep(Duration::from_millis(100));
    }
}

/// The files that are ready and not delivered, oldest first.
fn waiting() -> Result<Vec<String>> {
    let names = files::names(Path::new("pg_wal/archive_status"))?;
    let ready = names.iter().filter_map(|name| name.strip_suffix(".ready"));
    let left = ready.filter(|name| !Path::new(DELIVERED).join(name).exists());
    Ok(left.map(str::to_owned).collect())
}

fn mark(name: &str) -> Result<()> {
    let path = Path::new(DELIVERED).join(name);
    fs::create_dir_all(DELIVERED)?;
    fs::write(&path, "")?;
    // After a crash, the archiver would refuse the test segment for good.
    files::sync_parent(&path)?;
    Ok(files::sync_parent(Path::new(DELIVERED))?)
}
