//! Extends the `pg_wal` of a stopped survivor from the archive, across timeline switches.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail, ensure};
use cluster_backup::format::lineage::{self, Segment, SegmentSize, TimelineSpan};
use cluster_backup::format::names::WalName;
use cluster_backup::wal::wal_reader::{Segments, end_of_wal};
use cluster_core::base::wal::timeline::parse_history;
use cluster_core::{Lsn, TimelineId, WalEnd};
use cluster_postgres::{ControlData, Postgres};

use super::source::{Fetched, Source};

/// The WAL between the end of a data directory and a later position in the same history.
pub(super) struct MissingWal {
    directory: PathBuf,
    size: SegmentSize,
    /// The timelines from that of `end` to that of `until`.
    path: Vec<TimelineSpan>,
    end: WalEnd,
    until: Lsn,
}

/// The end of a stopped server's WAL, read from its files.
///
/// # Errors
/// The server is running, or its WAL is unreadable.
pub async fn stopped_wal_end(postgres: &Postgres, control: &ControlData) -> Result<WalEnd> {
    let bytes = control.wal_segment_bytes;
    // A history file alone does not show that the server has followed that timeline.
    let mut own = (control.checkpoint_timeline, control.redo);
    for (timeline, text) in postgres.wal().histories()? {
        let lines = parse_history(&text).filter(|lines| lineage::was_used(lines));
        if let Some(fork) = lines.and_then(|lines| lines.last().map(|line| line.end))
            && timeline > control.checkpoint_timeline
            && fork >= control.redo
            && postgres.wal().has_segment(timeline, fork, bytes)
        {
            own = (timeline, fork);
        }
    }
    let (timeline, from) = own;
    let lsn = postgres.end_of_wal_on_disk(from, timeline).await?;
    Ok(WalEnd { timeline, lsn })
}

/// What a stopped server lacks of the history that leads to `until`. `ancestry` lists its timelines
/// with their switch points, newest first.
pub(super) async fn missing_wal(
    postgres: &Postgres,
    control: &ControlData,
    ancestry: &[(TimelineId, Option<Lsn>)],
    until: WalEnd,
) -> Result<Option<MissingWal>> {
    let end = stopped_wal_end(postgres, control).await?;
    let WalEnd { timeline, lsn } = end;
    if end >= until {
        return Ok(None);
    }
    let spans = ancestry.iter().rev();
    let path: Vec<TimelineSpan> = spans
        .map(|&(timeline, until)| TimelineSpan { timeline, until })
        .skip_while(|span| span.timeline != timeline)
        .collect();
    let is_prefix = |span: &TimelineSpan| span.until.is_none_or(|fork| lsn <= fork);
    if !path.first().is_some_and(is_prefix) {
        bail!("its WAL ends at {end}, which is not in the history of {until}");
    }
    Ok(Some(MissingWal {
        directory: postgres.wal().path(),
        size: SegmentSize::new(control.wal_segment_bytes).context("invalid WAL segment size")?,
        path,
        end,
        until: until.lsn,
    }))
}

impl MissingWal {
    /// Installs the segments in order, so that an interruption leaves valid WAL.
    pub(super) async fn fetch(&self, source: &Source) -> Result<()> {
        // Inside `pg_wal`, so that a file can be renamed into place.
        let scratch = self.directory.join("clusterd-fetching");
        fs::create_dir_all(&scratch)?;
        let fetched = self.fetch_through(source, &scratch).await;
        fs::remove_dir_all(&scratch)?;
        fetched
    }

    async fn fetch_through(&self, source: &Source, scratch: &Path) -> Result<()> {
        let size = self.size;
        let last = size.number(Lsn(self.until.0.saturating_sub(1)));
        let mut current = self.end.timeline;
        for number in size.number(self.end.lsn)..=last {
            let timeline = lineage::timeline_of(&self.path, size, number).unwrap_or(current);
            let name = WalName::parse(&size.name(Segment { timeline, number }))?;
            let (path, begin) = (scratch.join(name.as_str()), size.begin(number));
            let fetched = source.fetch(&name, &path).await?;
            let file = name.as_str();
            ensure!(fetched != Fetched::Nothing, "{file} is not in the archive");
            ensure!(
                fs::metadata(&path)?.len() == size.bytes(),
                "{file} has the wrong size"
            );
            let segments = Segments {
                directory: scratch.to_owned(),
                timeline,
                size: size.bytes(),
            };
            // The archived copy of a segment must not replace a longer local one.
            let reached = end_of_wal(&segments, begin)?;
            let needed = if timeline == current {
                self.end.lsn
            } else {
                self.fork_of(timeline)
            };
            let is_longer = fetched == Fetched::Whole || needed <= begin || reached >= Some(needed);
            ensure!(is_longer, "{file} in the archive ends before {needed}");
            if timeline != current {
                self.fetch_histories(source, scratch, current, timeline)
                    .await?;
            }
            self.install(scratch, file)?;
            // The histories come last, because they make recovery ask for the new timeline.
            for id in self.between(current, timeline) {
                self.install(scratch, &id.history_file())?;
            }
            current = timeline;
            let is_whole = fetched == Fetched::Whole || reached >= Some(size.begin(number + 1));
            ensure!(
                is_whole || number == last,
                "{file} is archived only in part"
            );
        }
        Ok(())
    }

    async fn fetch_histories(
        &self,
        source: &Source,
        scratch: &Path,
        after: TimelineId,
        last: TimelineId,
    ) -> Result<()> {
        for timeline in self.between(after, last) {
            let name = WalName::parse(&timeline.history_file())?;
            let fetched = source.fetch(&name, &scratch.join(name.as_str())).await?;
            let file = name.as_str();
            ensure!(fetched == Fetched::Whole, "{file} is not in the archive");
        }
        Ok(())
    }

    fn between(&self, after: TimelineId, last: TimelineId) -> Vec<TimelineId> {
        let timelines = self.path.iter().map(|span| span.timeline);
        timelines.filter(|id| after < *id && *id <= last).collect()
    }

    fn fork_of(&self, timeline: TimelineId) -> Lsn {
        let parent = self.path.iter().rfind(|span| span.timeline < timeline);
        parent.and_then(|span| span.until).unwrap_or(Lsn::ZERO)
    }

    fn install(&self, scratch: &Path, name: &str) -> Result<()> {
        let path = scratch.join(name);
        fs::set_permissions(&path, fs::Permissions::from_mode(0o600))?;
        fs::File::open(&path)?.sync_all()?;
        fs::rename(&path, self.directory.join(name))?;
        Ok(fs::File::open(&self.directory)?.sync_all()?)
    }
}
