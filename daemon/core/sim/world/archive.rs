//! A site's WAL archive, which the survivors of a lost majority and the target of a forced failover replay.

use std::collections::BTreeMap;
use std::rc::Rc;

use cluster_core::cluster::outcome::ActionOutcome;
use cluster_core::features::quorum_recovery::survey::archive::{
    ArchiveContents, ArchivedTimeline, WalRange,
};
use cluster_core::{Epoch, Lsn, RequestId, SealReport, TimelineId, WalEnd};

use crate::world::World;
use crate::world::network::{MS, Micros};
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
    /// The target of a forced failover reads the archive, which here has all of the last primary's WAL or
    /// nothing new.
    pub fn fetch_for_failover(
        &mut self,
        node: usize,
        request: &RequestId,
        target: Epoch,
        step: u8,
    ) -> Option<Micros> {
        if step == 0 {
            return Some(self.random.between(5 * MS, 300 * MS));
        }
        let state = Rc::clone(&self.log.states[self.nodes[node].raft.applied]);
        state
            .requests
            .get(request)
            .filter(|it| it.is_open() && state.granted().is_none())?;
        let source = self.index_of(&state.own_epoch_state()?.holder);
        let archived = source.and_then(|source| self.nodes[source].postgres.data.clone());
        let archived = archived.filter(|_| self.random.chance(700));
        let seal = archived.and_then(|archived| {
            let host = &mut self.nodes[node];
            let (incarnation, at) = (
                host.durable.incarnation?,
                (archived.timeline(), archived.end),
            );
            let position = state.ledger.position(at.0, at.1)?;
            let own = host.postgres.data.as_ref()?;
            let is_ahead = own.is_prefix_of(&archived) && own.end < archived.end;
            if !is_ahead || !state.is_current_generation((&host.name, incarnation), at) {
                return None;
            }
            host.durable.line = host.durable.line.max(Some(position.epoch));
            host.postgres.stops_clean = true;
            host.postgres.terminate();
            let data = host.postgres.data.as_mut()?;
            (data.end, data.history) = (archived.end, archived.history);
            let (member, (timeline, end)) = (host.name.clone(), at);
            Some(SealReport {
                member,
                incarnation,
                target,
                timeline,
                end,
                is_running: false,
            })
        });
        self.record(node, ActionOutcome::FetchedArchive(request.clone(), seal));
        None
    }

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
