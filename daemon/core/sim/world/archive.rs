//! A site's WAL archive, which the survivors of a lost majority read and replay.

use std::collections::BTreeMap;

use cluster_core::decide::quorum_recovery::{ArchiveContents, ArchivedTimeline, WalRange};
use cluster_core::model::site::WalEnd;
use cluster_core::model::{Lsn, TimelineId};

use crate::world::World;
use crate::world::postgres::Data;

#[derive(Clone, Debug, Default)]
pub struct Archive {
    /// For each timeline, all WAL up to the last archived record on it.
    pub wal: BTreeMap<TimelineId, Data>,
    /// The WAL before this position is missing.
    pub first: Lsn,
    /// The timeline whose history file is missing.
    pub without_history: Option<TimelineId>,
}

impl Archive {
    /// What a member on timeline `own` finds.
    pub fn contents(&self, own: TimelineId) -> ArchiveContents {
        let describe = |(id, data): (&TimelineId, &Data)| {
            let fork = data.history.last_chunk().map(|[parent, own]| WalEnd {
                timeline: parent.0,
                lsn: own.1,
            });
            let range = WalRange {
                from: self.first,
                to: data.end,
                last_record: data.end,
            };
            ArchivedTimeline {
                id: *id,
                fork: fork.filter(|_| self.without_history != Some(*id)),
                ranges: vec![range],
            }
        };
        ArchiveContents {
            timelines: self.wal.range(own..).map(describe).collect(),
            ..ArchiveContents::default()
        }
    }
}

impl World {
    /// A survivor's daemon stops PostgreSQL and extends its WAL when it starts, before it seals.
    pub fn fetch_archived_wal(&mut self, node: usize) -> Option<()> {
        let state = &self.log.states[self.nodes[node].raft.applied];
        let ((recovery, survivors), host) = (state.open_recovery()?, &mut self.nodes[node]);
        let (until, durable) = (recovery.archived?, &mut host.durable);
        let is_past = durable.line.max(Some(durable.used)) > Some(recovery.epoch);
        if is_past || durable.marker.is_some() || !survivors.set.contains_key(&host.name) {
            return None;
        }
        let position = state.ledger.position(until.timeline, until.lsn);
        let epoch = position.map(|position| position.epoch);
        durable.line = durable.line.and(durable.line.max(epoch));
        host.postgres.stops_clean = true;
        host.postgres.terminate();
        let archive = &self.site.as_ref()?.archive;
        let (archived, data) = (
            archive.wal.get(&until.timeline)?,
            host.postgres.data.as_mut()?,
        );
        if data.is_prefix_of(archived) && data.end >= archive.first && self.random.chance(950) {
            data.end = archived.end;
            data.history.clone_from(&archived.history);
        }
        Some(())
    }
}
