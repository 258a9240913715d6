//! What the cluster state says about major upgrades.

use super::state::{PreUndoState, Upgrade, UpgradeStage};
use crate::base::MemberName;
use crate::cluster::state::ClusterState;

impl ClusterState {
    /// The stage of the latest upgrade.
    pub fn upgrade_stage(&self) -> Option<UpgradeStage> {
        Some(self.upgrades.latest.as_ref()?.stage)
    }

    /// The latest upgrade, if it is in this stage.
    pub fn upgrade_in(&self, stage: UpgradeStage) -> Option<&Upgrade> {
        self.upgrades.latest.as_ref().filter(|it| it.stage == stage)
    }

    /// Whether the next grant is the first after an upgrade or its undo. The members of the live
    /// quorum then have every commit, also in `async` mode.
    pub fn is_switching_version(&self) -> bool {
        // A redo brings back the quorums of a database that has served, and so the usual rules.
        let is_redo = self.upgrade_stage() == Some(UpgradeStage::Unconfirmed);
        self.is_new_generation() && self.open_upgrade().is_some() && !is_redo
    }

    /// What a redo would return to. `None` if there was no undo, or if a restore or another site has
    /// replaced the database since.
    pub fn redo_target(&self) -> Option<&PreUndoState> {
        let saved = self.upgrades.latest.as_ref()?.before_undo.as_deref()?;
        let lineage = self.lineage.as_ref()?;
        let is_restoring = self.restore.as_ref().is_some_and(|it| it.is_open());
        let is_active = self.settings.standby_cluster.is_none();
        (lineage.after == saved.epoch && is_active && !is_restoring).then_some(saved)
    }

    /// The database members whose check has not passed yet.
    pub fn unchecked_members(&self, upgrade: &Upgrade) -> Vec<MemberName> {
        let names = self.databases().map(|(name, _)| name);
        let unchecked = names.filter(|name| !upgrade.findings.contains_key(*name));
        unchecked.cloned().collect()
    }
}
