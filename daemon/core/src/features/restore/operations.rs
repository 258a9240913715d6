//! An in-place restore, as an open operation.

use super::state::RestoreStage;
use crate::base::operation::{Operation, OperationKind as Kind, RestorePhase};
use crate::cluster::state::ClusterState;

impl ClusterState {
    /// The in-place restore, until it is confirmed, has failed, or its undo has a primary.
    pub fn open_restore(&self) -> Option<Operation> {
        use RestorePhase::*;
        const STOP: &str = "wait for the current primary to stop";
        let restore = self.restore.as_ref()?;
        let (phase, stage, next) = match restore.stage {
            RestoreStage::Copying => (Copying, "copying", "wait for the backup to be restored"),
            RestoreStage::Copied(_) => (Stopping, "turning", STOP),
            RestoreStage::Turned { .. } if self.awaited_copy().is_some() => (
                Promoting,
                "promoting",
                "wait for the restored copy to accept writes, or run `clusterctl restore undo`",
            ),
            RestoreStage::Turned { .. } => (
                Unconfirmed,
                "open",
                "run `clusterctl restore confirm` to keep the restored data, or `clusterctl \
                 restore undo` to revert to the pre-restore data",
            ),
            RestoreStage::Undoing(_) => (Undoing, "undoing", STOP),
            RestoreStage::Undone if self.is_undo_in_progress() => (
                Reverting,
                "undoing",
                "wait for a primary with the pre-restore data",
            ),
            RestoreStage::Undone | RestoreStage::Confirmed | RestoreStage::Failed { .. } => {
                return None;
            }
        };
        let text = format!("restore to {}", restore.spec.target);
        let operation = Operation::new(Kind::Restore(phase), &restore.id, text, stage, next)
            .started(&restore.spec.by, restore.at_unix_ms)
            .on([&restore.spec.member])
            .awaiting_operator(phase == Unconfirmed);
        // A later undo discards commits, so the operator must ask for it by name.
        Some(operation.cancellable(matches!(phase, Copying | Stopping)))
    }
}
