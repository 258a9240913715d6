//! An open major upgrade.

use super::state::UpgradeStage::*;
use crate::base::operation::{Operation, OperationKind, UpgradePhase};
use crate::cluster::state::ClusterState;

impl ClusterState {
    /// The upgrade, from the shutdown of the primary until it has ended. Its checks affect nothing.
    pub fn open_upgrade(&self) -> Option<Operation> {
        let upgrade = self.upgrades.latest.as_ref()?;
        let (phase, next) = match upgrade.stage {
            Stopping => (
                UpgradePhase::Converting,
                "wait for the primary to shut down",
            ),
            Converting => (UpgradePhase::Converting, "wait for pg_upgrade"),
            Relinking => (
                UpgradePhase::Converting,
                "wait for the standbys to link their files",
            ),
            Starting => (
                UpgradePhase::Switching,
                "wait for the new version to admit clients",
            ),
            Undoing | Reverting => (
                UpgradePhase::Switching,
                "wait for the old version to admit clients",
            ),
            Unconfirmed => (
                UpgradePhase::Unconfirmed,
                "run `clusterctl upgrade confirm` to keep the new version, or `clusterctl upgrade \
                 undo` to return to the old data",
            ),
            Checking | Undone | Confirmed | Cancelled | Failed => return None,
        };
        let (spec, kind) = (&upgrade.spec, OperationKind::Upgrade(phase));
        let what = match upgrade.stage {
            Undoing | Reverting => "undo of the upgrade",
            _ => "upgrade",
        };
        let text = format!("{what} from PostgreSQL {} to {}", spec.from, spec.to);
        let operation = Operation::new(kind, &upgrade.id, text, upgrade.stage.into(), next)
            .started(&spec.by, upgrade.at_unix_ms)
            .on([&spec.source])
            .awaiting_operator(phase == UpgradePhase::Unconfirmed);
        Some(operation)
    }
}
