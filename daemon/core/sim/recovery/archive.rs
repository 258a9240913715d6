//! An abstract WAL archive.

use std::collections::BTreeMap;

use cluster_core::decide::quorum_recovery::{ArchiveContents, ArchivedTimeline, WalRange};
use cluster_core::model::site::WalEnd;
use cluster_core::model::{Lsn, TimelineId};

use crate::sites::member::Wal;

pub struct Archive {
    /// The history files.
    pub forks: BTreeMap<TimelineId, WalEnd>,
    /// For each timeline, all WAL up to the last archived record on it.
    pub wal: BTreeMap<TimelineId, Wal>,
    /// The WAL before this position is missing.
    pub first: Lsn,
}

impl Archive {
    pub fn empty() -> Archive {
        Archive {
            forks: BTreeMap::new(),
            wal: BTreeMap::new(),
            first: Lsn::ZERO,
        }
    }

    pub fn contents(&self) -> ArchiveContents {
        let mut timelines = BTreeMap::new();
        for id in self.forks.keys().chain(self.wal.keys()) {
            let range = self.wal.get(id).map(|wal| WalRange {
                from: self.first,
                to: wal.last().end.lsn,
                last_record: wal.last().end.lsn,
            });
            let timeline = ArchivedTimeline {
                id: *id,
                fork: self.forks.get(id).copied(),
                ranges: range.into_iter().collect(),
            };
            timelines.insert(*id, timeline);
        }
        ArchiveContents {
            timelines: timelines.into_values().collect(),
            ..ArchiveContents::default()
        }
    }

    /// The WAL up to `until`, if it continues `own`.
    pub fn fetch(&self, own: &Wal, until: WalEnd) -> Option<Wal> {
        let archived = self.wal.get(&until.timeline)?;
        let connects = archived.contains(own.last()) && own.last().end.lsn >= self.first;
        connects.then(|| archived.clone())
    }
}
