//! What the cluster state says about restores.

use super::state::RestoreStage;
use crate::base::lineage::LineageRoot;
use crate::base::{Epoch, Incarnation, Lsn, MemberName, TimelineId};
use crate::cluster::state::ClusterState;

impl ClusterState {
    /// Whether this data directory belongs to the current generation, and so counts in a failover.
    pub fn is_current_generation(
        &self,
        (member, incarnation): (&MemberName, Incarnation),
        (timeline, end): (TimelineId, Lsn),
    ) -> bool {
        let Some(lineage) = &self.lineage else {
            return true;
        };
        if let Some((copier, copy)) = &lineage.copy {
            return copier == member && *copy == incarnation;
        }
        let position = self.ledger.position(timeline, end);
        position.is_some_and(|position_in_ledger| {
            lineage.has(&self.ledger, (timeline, end), position_in_ledger.epoch)
        })
    }

    /// The restored copy from which the generation's first primary must be promoted. `None` once
    /// that primary is activated.
    pub fn awaited_copy(&self) -> Option<&(MemberName, Incarnation)> {
        self.lineage.as_ref()?.copy.as_ref()
    }

    /// Whether a restore was undone and no primary has been activated since. Members may still have
    /// to put back their pre-restore data directories.
    pub fn is_undo_in_progress(&self) -> bool {
        let restore = self.restore.as_ref();
        let is_undone = restore.is_some_and(|restore| restore.stage == RestoreStage::Undone);
        let after = self
            .lineage
            .as_ref()
            .map_or(Epoch::NONE, |lineage| lineage.after);
        is_undone && self.live_quorums.iter().any(|rule| rule.epoch <= after)
    }

    /// The latest epoch before a restore that was undone. `None` once another epoch is granted.
    pub fn epoch_before_undone_restore(&self) -> Option<Epoch> {
        match self.lineage.as_ref()?.root {
            LineageRoot::Undone { epoch, .. } if self.is_new_generation() => Some(epoch),
            _ => None,
        }
    }

    /// Whether a new generation has started and no epoch has been granted in it yet.
    pub fn is_new_generation(&self) -> bool {
        let lineage = self.lineage.as_ref();
        lineage.is_some_and(|lineage| lineage.after == self.epoch())
    }
}
