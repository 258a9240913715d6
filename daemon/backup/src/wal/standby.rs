//! Fetches archived WAL for a standby, which follows one timeline and must see no other.

use std::path::Path;

use cluster_core::model::TimelineId;
use cluster_core::model::wal::timeline::parse_history;

use crate::format::lineage::{self, SegmentSize};
use crate::format::names::{self, WalName};
use crate::local::history_file;
use crate::wal::{archive, partial};
use crate::{Error, Repository, wal};

/// The newest archived descendant of `since`. Timeline ids in between may be unused.
///
/// # Errors
/// Fails on a store error.
pub async fn newest(
    repository: &Repository,
    system_id: u64,
    since: TimelineId,
) -> Result<TimelineId, Error> {
    for folder in repository
        .folders(&names::wal(system_id))
        .await?
        .iter()
        .rev()
    {
        let timeline = u32::from_str_radix(folder, 16).ok().map(TimelineId);
        if let Some(timeline) = timeline.filter(|timeline| *timeline > since)
            && let Some(text) = read_history(repository, system_id, timeline).await?
            && let Some(lines) = parse_history(&text)
            && lineage::was_used(&lines)
            && lines.iter().any(|line| line.parent == since)
        {
            return Ok(timeline);
        }
    }
    Ok(since)
}

async fn read_history(
    repository: &Repository,
    system_id: u64,
    timeline: TimelineId,
) -> Result<Option<String>, Error> {
    let name = WalName::parse(&timeline.history_file())?;
    match wal::find(repository, system_id, &name).await? {
        Some(object) => archive::read_text(repository, &object).await.map(Some),
        None => Ok(None),
    }
}

/// Fetches a WAL file for a standby that can also stream. Hides timelines newer than the target
/// timeline, and the parent's version of a segment in which a timeline forks. Supplies a history
/// file for each id that the target timeline skipped. Returns false if the file is missing or
/// hidden.
///
/// # Errors
/// See [`wal::fetch`].
pub async fn fetch_for_standby(
    repository: &Repository,
    system_id: u64,
    name: &WalName,
    target_timeline: TimelineId,
    destination: &Path,
) -> Result<bool, Error> {
    if name.timeline() > target_timeline {
        return Ok(false);
    }
    if !wal::fetch(repository, system_id, name, destination).await?
        || history_file::discard_placeholder(destination)
            .map_err(Error::file("remove", destination))?
    {
        if let Some(skipped) = name.history().filter(|id| *id < target_timeline)
            && let Some(text) = read_history(repository, system_id, target_timeline).await?
        {
            let written = history_file::write_placeholder(skipped, &text, destination);
            return written.map_err(Error::file("write", destination));
        }
        return Ok(false);
    }
    if !name.is_segment() {
        return Ok(true);
    }
    let bytes = std::fs::metadata(destination).map_or(0, |file| file.len());
    let size = SegmentSize::new(bytes).ok_or_else(|| {
        Error::Refused(format!(
            "WAL segment {} has an invalid size of {bytes} bytes",
            name.as_str()
        ))
    })?;
    let end = partial::fork_offset(repository, system_id, name, size, Some(target_timeline));
    let is_complete = end.await? >= size.bytes();
    if !is_complete {
        // PostgreSQL goes by the exit code, but could still find the file later.
        let _ = std::fs::remove_file(destination);
    }
    Ok(is_complete)
}
