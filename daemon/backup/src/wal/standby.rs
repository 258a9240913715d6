//! Fetches archived WAL for a standby, which follows one timeline and must see no other.

use std::path::Path;

use cluster_core::base::wal::timeline::parse_history;
use cluster_core::{Lsn, TimelineId};
use cluster_host::files::if_exists;

use crate::format::lineage::{self, SegmentSize};
use crate::format::names::{self, WalName};
use crate::local::history_file;
use crate::wal::wal_reader::{Segments, end_of_wal};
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
    keep_unless_forked(repository, system_id, name, target_timeline, destination).await
}

/// Assembles a segment that is not archived from its streamed chunks. Hides what
/// [`fetch_for_standby`] hides, and returns false if there is nothing else.
///
/// # Errors
/// See [`partial::assemble`].
pub async fn fetch_streamed(
    repository: &Repository,
    system_id: u64,
    name: &WalName,
    target_timeline: TimelineId,
    destination: &Path,
) -> Result<bool, Error> {
    Ok(name.is_segment()
        && name.timeline() <= target_timeline
        && partial::assemble(repository, system_id, name, None, destination).await?
        && keep_unless_forked(repository, system_id, name, target_timeline, destination).await?)
}

/// Like [`fetch_streamed`], for a `destination` in `pg_wal`. PostgreSQL replaces its own copy of a
/// segment with the restored one, so that is supplied only if it is longer.
///
/// # Errors
/// Also fails if the end of the local WAL cannot be read.
pub async fn extend_from_streamed(
    repository: &Repository,
    system_id: u64,
    name: &WalName,
    target_timeline: TimelineId,
    destination: &Path,
) -> Result<bool, Error> {
    // Read first, because more chunks may arrive.
    let streamed = partial::streamed_bytes(repository, system_id, name).await?;
    if streamed == 0
        || !fetch_streamed(repository, system_id, name, target_timeline, destination).await?
    {
        return Ok(false);
    }
    let size = size_of(name, destination)?;
    let number = size.segment(name).map_or(0, |segment| segment.number);
    let local = Segments {
        directory: destination.with_file_name("."),
        timeline: name.timeline(),
        size: size.bytes(),
    };
    let own = if_exists(end_of_wal(&local, size.begin(number)));
    let own = own
        .map_err(Error::file("read the WAL in", &local.directory))?
        .flatten();
    // The only record that ends in this segment may begin in the previous one, if that still exists.
    let previous = || end_of_wal(&local, size.begin(number.saturating_sub(1))).ok()?;
    let is_longer = own.or_else(previous) < Some(Lsn(size.begin(number).0 + streamed));
    if !is_longer {
        let _ = std::fs::remove_file(destination);
    }
    Ok(is_longer)
}

fn size_of(name: &WalName, fetched: &Path) -> Result<SegmentSize, Error> {
    let bytes = std::fs::metadata(fetched).map_or(0, |file| file.len());
    SegmentSize::new(bytes).ok_or_else(|| {
        Error::Refused(format!(
            "WAL segment {} has an invalid size of {bytes} bytes",
            name.as_str()
        ))
    })
}

/// Removes a fetched segment in or before which the target timeline forks. Returns whether it is kept.
async fn keep_unless_forked(
    repository: &Repository,
    system_id: u64,
    name: &WalName,
    target_timeline: TimelineId,
    destination: &Path,
) -> Result<bool, Error> {
    let size = size_of(name, destination)?;
    let end = partial::fork_offset(repository, system_id, name, size, Some(target_timeline));
    let is_complete = end.await? >= size.bytes();
    if !is_complete {
        // PostgreSQL goes by the exit code, but could still find the file later.
        let _ = std::fs::remove_file(destination);
    }
    Ok(is_complete)
}
