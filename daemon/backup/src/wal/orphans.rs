//! Recognizes the segment that an interrupted promotion leaves: the first of a timeline that never
//! got a history file. A later primary may archive it, although no recovery can read it.

use std::collections::BTreeSet;

use crate::format::lineage::{self, SegmentSize};
use crate::format::manifest::Manifest;
use crate::format::names::WalName;
use crate::wal::archive::Archive;

impl Archive {
    /// Removes the orphaned segments from this listing. They stay in the repository, because a
    /// wrong judgment must not lose WAL.
    ///
    /// A timeline that has merely lost its history file is told apart by its descendants, backups
    /// or further segments, or because no other timeline has continued since.
    pub(crate) fn ignore_orphans(&mut self, backups: &[Manifest], size: Option<SegmentSize>) {
        let Some(size) = size.filter(|_| self.problems.is_empty()) else {
            return;
        };
        let mut real: BTreeSet<_> = backups.iter().map(|backup| backup.timeline).collect();
        real.insert(cluster_core::TimelineId::FIRST);
        for (timeline, lines) in self
            .histories
            .iter()
            .filter(|(_, lines)| lineage::was_used(lines))
        {
            real.extend(lines.iter().map(|line| line.parent).chain([*timeline]));
        }
        let segments = self.objects.keys().filter(|name| name.is_segment());
        let (known, doubtful): (Vec<&WalName>, Vec<&WalName>) =
            segments.partition(|name| real.contains(&name.timeline()));
        let number = |name: &WalName| size.segment(name).map(|segment| segment.number);
        // An object's name starts with the zero-padded epoch.
        let epoch = |name: &WalName| {
            self.objects[name]
                .last()?
                .rsplit('/')
                .next()?
                .split('-')
                .next()
        };
        let is_overtaken = |name: &WalName| {
            known.last().is_some_and(|newest| {
                newest.timeline() > name.timeline()
                    || number(newest) > number(name) && epoch(newest) >= epoch(name)
            })
        };
        let timelines = doubtful.chunk_by(|one, other| one.timeline() == other.timeline());
        let orphans = timelines.filter(|names| names.len() == 1 && is_overtaken(names[0]));
        let orphans: Vec<WalName> = orphans.map(|names| names[0].clone()).collect();
        for name in orphans {
            self.objects.remove(&name);
        }
    }
}
