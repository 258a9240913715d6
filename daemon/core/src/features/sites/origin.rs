//! Whether a primary continues a database that another cluster has served.
//!
//! The ledger cannot tell, because it is as empty for a promoted standby cluster as for a new one.

use crate::base::{Cause, Epoch, Incarnation, MemberName};
use crate::cluster::state::ClusterState;
use crate::features::history::entry::EventKind;
use crate::features::restore::state::RestoreStage;
use crate::features::upgrade::state::UpgradeStage;

/// From this feature version on, paired sites keep each other current, and every promotion of a site
/// ends with the same steps.
pub const SITE_CONTINUITY: u32 = 10;

/// What a new primary must do about the roles in its configuration.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RoleSetup {
    /// An earlier primary of this cluster, or of the paired site, has created them.
    Nothing,
    /// The database comes from a source that may lack the replication and rewind roles.
    MemberRoles,
    /// The cluster is new, so the application's role and database may be missing too.
    AllRoles,
}

impl ClusterState {
    /// Whether every member is recorded to support [`SITE_CONTINUITY`]. Released commands may then
    /// change the fields of that version.
    pub fn tracks_promotions(&self) -> bool {
        self.site.feature_version >= Some(SITE_CONTINUITY)
    }

    /// The first epoch since this site last followed another cluster.
    pub fn promoted_in(&self) -> Option<Epoch> {
        if self.tracks_promotions() {
            return self.site.promoted_in;
        }
        // During an upgrade, only the history has it.
        let mut grants = self.history.iter().rev();
        let grant = grants.find(|entry| {
            entry.what == EventKind::Granted
                && entry.detail().cause() == Some(&Cause::PromoteCluster)
        });
        grant.map(|entry| entry.epoch)
    }

    /// The first epoch after the data was last taken over from another cluster, by a promotion or
    /// a restore.
    pub fn inherited_before(&self) -> Option<Epoch> {
        let restored = self.is_restored().then_some(Epoch::NONE.next());
        self.promoted_in().or(restored)
    }

    /// Whether the cluster was created from a snapshot or a backup.
    pub fn is_restored(&self) -> bool {
        self.origin.is_some() || self.backup_origin.is_some()
    }

    /// Whether the primary of `epoch` must disable its subscriptions, because its data lacks changes
    /// that were confirmed to their publishers. They would continue after a gap, and those of a copy
    /// would take changes away from the original.
    pub fn has_outdated_subscriptions(&self, epoch: Epoch) -> bool {
        let undone = self.upgrade_in(UpgradeStage::Reverting);
        undone.is_some_and(|it| it.spec.epoch.next() != epoch)
            || self.awaited_copy().is_some()
            || self.is_restored() && self.role_setup(epoch) == RoleSetup::AllRoles
    }

    /// Whether job schedulers wait until the operator has confirmed a restore. A job could repeat the
    /// damage that the restore has undone, or act on other systems as if a copy were the original.
    pub fn holds_jobs(&self) -> bool {
        let stage = self.restore.as_ref().map(|it| &it.stage);
        self.settings.hold_jobs
            || matches!(
                stage,
                Some(RestoreStage::Turned { .. } | RestoreStage::Undoing(_))
            )
    }

    /// Whether the new primary must drop the logical slots that it synchronized from its source.
    /// Except in a switchover, a consumer may have read WAL that never arrived here. It would ask to
    /// resume after that position, and skip this site's first changes.
    pub fn has_unsafe_slot_copies(&self) -> bool {
        let promotion = self.site.promotion.as_ref();
        promotion.is_some_and(|it| !it.is_other_fenced)
    }

    /// What the primary of `epoch` must do about the roles. An earlier epoch may have been lost
    /// before its promotion.
    pub fn role_setup(&self, epoch: Epoch) -> RoleSetup {
        let mut entries = self.ledger.entries.iter();
        if entries.any(|entry| entry.epoch < epoch && entry.fork.is_some()) {
            return RoleSetup::Nothing;
        }
        match (self.promoted_in(), &self.site.pairing) {
            (Some(_), Some(_)) => RoleSetup::Nothing,
            (Some(_), None) => RoleSetup::MemberRoles,
            (None, _) => RoleSetup::AllRoles,
        }
    }

    /// Whether another server may have been primary since `member` last was, so that `pre_promote`
    /// must fence it. A grant that was never promoted, as after a veto, has replaced nothing.
    pub fn replaces_other_primary(&self, member: &MemberName, epoch: Epoch) -> bool {
        let promoted_in = self.promoted_in();
        let own = promoted_in.unwrap_or(Epoch::NONE)..epoch;
        let earlier = self.ledger.entries.iter().rev();
        for entry in earlier.filter(|entry| own.contains(&entry.epoch)) {
            // The epochs that a quorum recovery adds have an unknown holder.
            if entry.member != *member || entry.incarnation == Incarnation(0) {
                return true;
            }
            if entry.fork.is_some() {
                return false;
            }
        }
        promoted_in.is_some()
    }
}
