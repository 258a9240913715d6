//! Durability properties.
//!
//! - S5: every later activated primary has all acknowledged WAL.
//! - S6: so does the member that receives a grant.
//! - S8: a standby counted for an activation has flushed that LSN in its current incarnation.
//! - S9: the live sync quorums are never empty and shrink only by `Activate` (the simulation never
//!   withdraws one).
//! - S12: a primary sets only a live sync quorum.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use cluster_core::base::lineage::LineageRoot;
use cluster_core::{
    ClusterState, Command, Epoch, Incarnation, Lsn, MemberName, RestoreStage, SyncQuorum,
    SyncQuorumId, TimelineId,
};

use crate::world::World;

impl World {
    /// Handles a new generation. After a restore, only the WAL up to the recovery target is
    /// required, and the rest is safe in the pre-restore data directories. After an undo, all of it
    /// is required again.
    pub fn note_generation(&mut self) {
        let newest = Rc::clone(self.log.newest());
        let (Some(restore), Some(lineage)) = (&newest.restore, &newest.lineage) else {
            return;
        };
        match &restore.stage {
            RestoreStage::Turned { copy, .. } => {
                let acknowledged = std::mem::take(&mut self.history.acknowledged);
                self.history
                    .acknowledged_before
                    .push((lineage.after, acknowledged));
                let position = (copy.timeline, copy.end);
                self.history.acknowledged.insert(lineage.after, position);
            }
            _ => {
                if let Some((last, acknowledged)) = self.history.acknowledged_before.pop() {
                    self.history.acknowledged = acknowledged;
                    self.history.undone.push((last, lineage.after));
                }
            }
        }
    }

    /// Records that commits up to `upto` were acknowledged to clients.
    pub fn record_acknowledged(&mut self, epoch: Epoch, timeline: TimelineId, upto: Lsn) {
        let mut undone = self.history.undone.iter();
        if undone.any(|(after, last)| *after < epoch && epoch <= *last) {
            return;
        }
        // A stale primary of the previous generation.
        if let Some((last, acknowledged)) = self.history.acknowledged_before.last_mut()
            && epoch <= *last
        {
            let known = acknowledged.entry(epoch).or_insert((timeline, upto));
            known.1 = known.1.max(upto);
            return;
        }
        let known = self
            .history
            .acknowledged
            .entry(epoch)
            .or_insert((timeline, upto));
        let has_grown = upto > known.1;
        known.1 = known.1.max(upto);
        if has_grown {
            self.history.acknowledgements += 1;
        }
        // A stale primary may still acknowledge WAL that the newer primary already has.
        let newest = self.history.primaries.last().copied();
        if let Some((newer, node)) = newest.filter(|(newer, _)| has_grown && *newer > epoch) {
            self.coverage
                .count("world", "acknowledged by a stale primary");
            self.check_has_wal("S5", newer, node, epoch);
        }
    }

    /// S5: a newly activated primary has all WAL acknowledged in earlier epochs.
    pub fn check_activated(&mut self, activated: Epoch, node: usize) {
        let epochs: Vec<Epoch> = self.history.acknowledged.keys().copied().collect();
        for epoch in epochs.into_iter().filter(|epoch| *epoch < activated) {
            self.check_has_wal("S5", activated, node, epoch);
        }
    }

    /// S6: the grantee's actual data contains all WAL acknowledged in earlier epochs.
    pub fn check_granted(&mut self, granted: Epoch, node: usize) {
        let epochs: Vec<Epoch> = self.history.acknowledged.keys().copied().collect();
        for epoch in epochs.into_iter().filter(|epoch| *epoch < granted) {
            self.check_has_wal("S6", granted, node, epoch);
        }
    }

    fn check_has_wal(&mut self, property: &str, activated: Epoch, node: usize, epoch: Epoch) {
        let Some((timeline, upto)) = self.history.acknowledged.get(&epoch).copied() else {
            return;
        };
        let mut accepted = self.history.accepted_loss.iter();
        if accepted.any(|lost| epoch < *lost && *lost <= activated) {
            return;
        }
        let host = &self.nodes[node];
        let Some(data) = &host.postgres.data else {
            return;
        };
        let left = data.end_on(timeline);
        if left.is_none_or(|left| left < upto) {
            let text = format!(
                "{property}: {} is primary of epoch {activated} but lacks WAL acknowledged \
                 in epoch {epoch} up to {upto} on timeline {timeline} (it left the timeline \
                 at {left:?})",
                host.name
            );
            self.violated(&text);
        }
    }

    /// S8: the members that an `Activate` counts have flushed its LSN.
    pub fn check_confirmed(
        &mut self,
        epoch: Epoch,
        at: Lsn,
        by: &BTreeMap<MemberName, Incarnation>,
    ) {
        let ledger = &self.log.newest().ledger;
        let timeline = ledger.of_epoch(epoch).map(|entry| entry.timeline);
        for (name, incarnation) in by {
            let Some(node) = self.index_of(name) else {
                continue;
            };
            let host = &self.nodes[node];
            let is_same = host.durable.incarnation == Some(*incarnation);
            let Some(data) = host.postgres.data.as_ref().filter(|_| is_same) else {
                continue;
            };
            let has_timeline = data
                .history
                .iter()
                .any(|(known, _)| Some(*known) == timeline);
            if !has_timeline || data.end < at {
                let text = format!(
                    "S8: {name} is counted for {at} in epoch {epoch} but its WAL ends at {} \
                     on {:?}",
                    data.end, data.history
                );
                self.violated(&text);
            }
        }
    }

    /// In `strict` mode, at least `k_min` standbys have flushed every acknowledged commit.
    pub fn check_k_min(&mut self, node: usize) {
        let Some(commits) = &self.nodes[node].postgres.commits else {
            return;
        };
        let required = |rule: &SyncQuorum| {
            self.history
                .k_min
                .get(&rule.id)
                .copied()
                .unwrap_or_default()
        };
        let required = commits
            .evaluated
            .iter()
            .map(required)
            .min()
            .unwrap_or_default();
        if required == 0 {
            return;
        }
        let upto = commits.acknowledged;
        let have = commits
            .senders
            .values()
            .filter(|sender| sender.flushed >= upto);
        let have: BTreeSet<usize> = have.map(|sender| sender.node).collect();
        if (have.len() as u64) < u64::from(required) {
            let text = format!(
                "k_min: {} acknowledged up to {upto}, flushed by {have:?}, but {required} are \
                 required",
                self.names[node]
            );
            self.violated(&text);
        }
    }

    /// S9: compares the live sync quorums before and after `command`.
    pub fn check_live_quorums(&mut self, before: &ClusterState, command: &Command) {
        let after = &self.log.newest().live_quorums;
        let is_lost = |rule: &&SyncQuorum| !after.contains(rule);
        let lost = before.live_quorums.iter().find(is_lost).cloned();
        if let Some(lost) = lost
            && !matches!(
                command,
                Command::Activate { .. }
                    | Command::BeginGeneration { .. }
                    | Command::Upgrade(..)
                    | Command::SetFirstTimeline { .. }
            )
        {
            self.violated(&format!(
                "S9: {command:?} dropped the live sync quorum {lost}"
            ));
        }
    }

    /// S12: the sync quorum being set on a server is live.
    ///
    /// A primary with a faulty clock may not know that its epoch has ended. That is safe, because
    /// the seals of the next grant blocked all of its sync quorums.
    pub fn check_quorum_is_live(&mut self, node: usize, rule: SyncQuorumId, epoch: Epoch) {
        if self.kind.jumps && epoch < self.log.newest().epoch() {
            self.coverage
                .count("world", "sync quorum set in an ended epoch");
            return;
        }
        let newest = self.log.newest();
        if let Some(lineage) = &newest.lineage
            && let LineageRoot::Undone { epoch: last, .. } = lineage.root
            && (last.next()..=lineage.after).contains(&epoch)
        {
            // The undo discards everything acknowledged in that generation.
            return;
        }
        let kept = match newest.restore.as_ref().map(|restore| &restore.stage) {
            // The pre-restore sync quorums become live again on undo. A primary that has not yet
            // seen the restore may still set one.
            Some(RestoreStage::Turned { before, .. } | RestoreStage::Undoing(before)) => {
                before.live_quorums.as_slice()
            }
            _ => &[],
        };
        let mut live = newest.live_quorums.iter().chain(kept);
        if !live.any(|quorum| quorum.id == rule) {
            let text = format!(
                "S12: {} sets sync quorum {rule}, which is not live",
                self.names[node]
            );
            self.violated(&text);
        }
    }
}
