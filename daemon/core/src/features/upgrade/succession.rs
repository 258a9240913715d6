//! The changes of the system identifier, which the backup repository follows.

use super::state::{ChangeKind, DatabaseChange, UpgradeStage};
use crate::base::Epoch;
use crate::cluster::state::ClusterState;
use crate::features::backups::state::run::RunKind;

impl ClusterState {
    /// Records the change from the database `from` to the current one. Backups and verifications of
    /// one database say nothing about another, so a switch forgets them.
    pub(crate) fn record_database_change(&mut self, kind: ChangeKind, from: u64, unix_ms: u64) {
        let earliest = self.upgrades.changes.last().map(|it| it.at_unix_ms + 1);
        let change = DatabaseChange {
            kind,
            from,
            to: self.system_identifier.unwrap_or(from),
            epoch: self.epoch(),
            at_unix_ms: unix_ms.max(earliest.unwrap_or(0)),
        };
        self.upgrades.changes.push(change);
        if kind != ChangeKind::Confirmation {
            self.catalogue.clear();
            self.backup_runs.retain(|run| run.what == RunKind::Prune);
        }
    }

    /// The changes that replaced the database, oldest first.
    pub fn database_switches(&self) -> impl DoubleEndedIterator<Item = &DatabaseChange> {
        let all = self.upgrades.changes.iter();
        all.filter(|change| change.kind != ChangeKind::Confirmation)
    }

    /// The system identifier of the WAL that the primary of `epoch` wrote. `None` if this state is
    /// too old to tell.
    pub fn database_of(&self, epoch: Epoch) -> Option<u64> {
        match self.database_switches().find(|it| it.epoch >= epoch) {
            Some(change) => Some(change.from),
            None => self.system_identifier.filter(|_| epoch <= self.epoch()),
        }
    }

    /// When a run became due because of an upgrade, whose confirmation needs a verified backup.
    pub fn due_after_upgrade(&self, kind: RunKind) -> Option<u64> {
        self.upgrade_in(UpgradeStage::Unconfirmed)?;
        let switch = self.database_switches().next_back()?;
        (kind != RunKind::Prune).then_some(switch.at_unix_ms)
    }
}
