//! Finds the timelines and the WAL that an archive holds beyond a survivor's own position.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use cluster_backup::Repository;
use cluster_backup::format::lineage::{Segment, SegmentSize};
use cluster_backup::format::names::{self, WalName};
use cluster_backup::wal::partial;
use cluster_backup::wal::wal_reader::{Segments, end_of_wal};
use cluster_core::base::wal::timeline::parse_switches;
use cluster_core::features::quorum_recovery::plan::TIMELINES_SKIPPED;
use cluster_core::features::quorum_recovery::survey::archive::{
    ArchiveContents, ArchivedTimeline, WalRange,
};
use cluster_core::{Epoch, Ledger, Lsn, TimelineId, WalEnd};

use super::source::{Fetched, Source, Store, chunk_end};

/// How many of the ledger's latest history files are requested to see that `restore_command` works.
const KNOWN_FILES_TRIED: usize = 5;

/// One reading of an archive.
pub(super) struct Inspection<'a> {
    pub(super) source: &'a Source,
    /// The id of this cluster.
    pub(super) cluster: &'a str,
    pub(super) ledger: &'a Ledger,
    /// A position in this member's WAL, and its WAL segment size.
    pub(super) own: Option<(WalEnd, u64)>,
    pub(super) scratch: &'a Path,
}

/// The segments of one timeline, each with the end of its streamed chunks unless it is archived whole.
type Listed = BTreeMap<WalName, Option<u64>>;

impl Inspection<'_> {
    pub(super) async fn read(&self) -> Result<ArchiveContents> {
        match &self.source.store {
            Store::Repository(repository, database) => {
                Box::pin(self.list(repository, *database)).await
            }
            Store::Command(..) => Box::pin(self.probe()).await,
        }
    }

    async fn list(&self, repository: &Repository, database: u64) -> Result<ArchiveContents> {
        // A chunk is deleted only after its segment is archived, so this order misses neither.
        let mut objects = partial::list(repository, database).await?;
        self.source.deadline.note_answer();
        let chunks = objects.len();
        objects.extend(repository.list(&names::wal(database)).await?);
        self.source.deadline.note_answer();
        let mut listed: BTreeMap<TimelineId, Listed> = BTreeMap::new();
        let mut contents = ArchiveContents::default();
        for (index, object) in objects.iter().enumerate() {
            let Some(name) = partial::segment_of(object) else {
                continue;
            };
            contents.epoch = contents.epoch.max(epoch_of(object).unwrap_or_default());
            let timeline = name.timeline();
            let segments = listed.entry(timeline).or_default();
            if name.is_segment() {
                let known = segments.get(&name).copied().flatten();
                let streamed = known.max(chunk_end(object)).or(Some(0));
                segments.insert(name, streamed.filter(|_| index < chunks));
            }
        }
        let newest = listed.iter().rfind(|(_, segments)| !segments.is_empty());
        let newest = newest.map_or(TimelineId::FIRST, |(id, _)| *id);
        let own = self.own.map(|(own, _)| own.timeline);
        let first = own.unwrap_or(self.ledger.highest()).min(newest);
        for (id, segments) in listed.range(first..) {
            let is_unknown = *id > self.ledger.highest();
            let history = if is_unknown {
                self.history(*id).await?
            } else {
                None
            };
            contents.timelines.push(ArchivedTimeline {
                id: *id,
                fork: history.and_then(|text| self.own_fork(&text)),
                ranges: self.listed_ranges(*id, segments).await?,
            });
        }
        let markers = repository.generations(database).await?;
        let markers = markers.iter();
        let of_cluster = markers.filter(|marker| marker.cluster == self.cluster);
        contents.generation = of_cluster.map(|marker| marker.number).max();
        Ok(contents)
    }

    async fn listed_ranges(&self, timeline: TimelineId, listed: &Listed) -> Result<Vec<WalRange>> {
        let Some((last, _)) = listed.last_key_value() else {
            return Ok(Vec::new());
        };
        let bytes = match self.own {
            Some((_, bytes)) => bytes,
            None => {
                let path = self.scratch.join(last.as_str());
                self.source.fetch(last, &path).await?;
                fs::metadata(&path).with_context(|| invalid(last))?.len()
            }
        };
        let size = SegmentSize::new(bytes).with_context(|| invalid(last))?;
        // The first and last segment numbers, and whether the last segment is whole.
        let mut runs: Vec<(u64, u64, bool)> = Vec::new();
        for (name, streamed) in listed {
            let number = size.segment(name).with_context(|| invalid(name))?.number;
            let is_whole = streamed.is_none_or(|end| end == bytes);
            match runs.last_mut() {
                Some(run) if run.2 && run.1 + 1 == number => *run = (run.0, number, is_whole),
                Some(_) | None => runs.push((number, number, is_whole)),
            }
        }
        // Pinned backups leave old ranges behind, which this member does not need.
        let own = self.own.filter(|(own, _)| own.timeline == timeline);
        let needed = own.map_or(0, |(own, _)| size.number(own.lsn));
        let needed = needed.min(runs.last().map_or(0, |run| run.1));
        let mut ranges = Vec::new();
        for (first, last, _) in runs.into_iter().filter(|run| run.1 >= needed) {
            ranges.extend(self.range(timeline, size, first, last).await?);
        }
        Ok(ranges)
    }

    /// Reads the end of consecutive segments. `None` if no record ends in them.
    async fn range(
        &self,
        timeline: TimelineId,
        size: SegmentSize,
        first: u64,
        last: u64,
    ) -> Result<Option<WalRange>> {
        let segments = Segments {
            directory: self.scratch.join("segment"),
            timeline,
            size: size.bytes(),
        };
        fs::create_dir_all(&segments.directory)?;
        let mut to = None;
        for number in (first..=last).rev() {
            let name = WalName::parse(&size.name(Segment { timeline, number }))?;
            let path = segments.path(size.begin(number));
            let fetched = self.source.fetch(&name, &path).await?;
            ensure!(fetched != Fetched::Nothing, invalid(&name));
            let end = end_of_wal(&segments, size.begin(number))?;
            fs::remove_file(&path)?;
            if number == last && fetched == Fetched::Whole {
                to = Some(size.begin(last + 1));
            }
            if let Some(last_record) = end {
                return Ok(Some(WalRange {
                    from: size.begin(first),
                    to: to.unwrap_or(last_record),
                    last_record,
                }));
            }
        }
        Ok(None)
    }

    /// Requests files by name. A missing file and a failure look the same, so a file that must exist
    /// is requested too.
    async fn probe(&self) -> Result<ArchiveContents> {
        let (own, bytes) = self.own.context("it has no readable data directory")?;
        let size = SegmentSize::new(bytes).context("invalid WAL segment size")?;
        let mut forks = BTreeMap::from([(own.timeline, (own.lsn, None))]);
        let entries = self.ledger.forks();
        for entry in entries.filter(|entry| entry.timeline > own.timeline) {
            forks.insert(entry.timeline, (entry.fork(), None));
        }
        // No promotion skips more ids than an earlier recovery.
        let (mut id, mut found) = (self.ledger.highest(), self.ledger.highest());
        while id.0 < found.0.saturating_add(TIMELINES_SKIPPED + 2) {
            id = id.next();
            if let Some(text) = self.history(id).await? {
                let switches = parse_switches(&text).with_context(|| {
                    format!("{} is not a valid history file", id.history_file())
                })?;
                let start = switches.last().map_or(Lsn::ZERO, |switch| switch.line.end);
                forks.insert(id, (start, self.own_fork(&text)));
                found = id;
            }
        }
        let mut contents = ArchiveContents {
            is_probed: true,
            ..ArchiveContents::default()
        };
        for (id, (start, fork)) in forks {
            let ranges = self.probed_range(id, size, size.number(start)).await?;
            let ranges = ranges.into_iter().collect();
            let timeline = ArchivedTimeline { id, fork, ranges };
            contents.timelines.push(timeline);
        }
        let mut works = contents.end().is_some();
        let promoted = self.ledger.forks().rev();
        let promoted = promoted.filter(|entry| entry.fork.is_some());
        let known: BTreeSet<TimelineId> = promoted
            .take(KNOWN_FILES_TRIED)
            .map(|entry| entry.timeline)
            .collect();
        for id in known {
            works = works || self.history(id).await?.is_some();
        }
        ensure!(works, "restore_command finds none of this cluster's files");
        Ok(contents)
    }

    /// The segments from `first` on, found by doubling the distance and then by bisection.
    async fn probed_range(
        &self,
        timeline: TimelineId,
        size: SegmentSize,
        first: u64,
    ) -> Result<Option<WalRange>> {
        /// More segments than any archive has; ends the search if every request succeeds.
        const MAX_DISTANCE: u64 = 1 << 32;
        if !self.has_segment(timeline, size, first).await? {
            return Ok(None);
        }
        let (mut present, mut absent) = (first, first + 1);
        while self.has_segment(timeline, size, absent).await? {
            ensure!(absent - first < MAX_DISTANCE, "restore_command never fails");
            (present, absent) = (absent, absent + (absent - first));
        }
        while present + 1 < absent {
            let middle = present + (absent - present) / 2;
            if self.has_segment(timeline, size, middle).await? {
                present = middle;
            } else {
                absent = middle;
            }
        }
        self.range(timeline, size, first, present).await
    }

    async fn has_segment(
        &self,
        timeline: TimelineId,
        size: SegmentSize,
        number: u64,
    ) -> Result<bool> {
        let name = WalName::parse(&size.name(Segment { timeline, number }))?;
        let path = self.scratch.join("probed");
        Ok(self.source.fetch(&name, &path).await? != Fetched::Nothing)
    }

    async fn history(&self, timeline: TimelineId) -> Result<Option<String>> {
        let name = WalName::parse(&timeline.history_file())?;
        let path = self.scratch.join(name.as_str());
        if self.source.fetch(&name, &path).await? == Fetched::Nothing {
            return Ok(None);
        }
        Ok(Some(String::from_utf8_lossy(&fs::read(path)?).into_owned()))
    }

    /// The last fork in a history file, if a promotion in this cluster wrote it.
    fn own_fork(&self, history: &str) -> Option<WalEnd> {
        let switch = parse_switches(history)?.pop()?;
        (switch.cluster.as_deref() == Some(self.cluster)).then_some(WalEnd {
            timeline: switch.line.parent,
            lsn: switch.line.end,
        })
    }
}

/// The epoch in the name of a WAL object.
fn epoch_of(object: &str) -> Option<Epoch> {
    let (digits, _) = object.rsplit('/').next()?.split_once('-')?;
    digits.parse().ok().map(Epoch)
}

fn invalid(name: &WalName) -> String {
    format!("WAL segment {} is incomplete or invalid", name.as_str())
}
