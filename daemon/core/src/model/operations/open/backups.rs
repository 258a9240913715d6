//! Open restores, snapshots, scheduled runs and drills.

use super::{Operation, OperationKind as Kind, RestorePhase};
use crate::model::{ClusterState, RestoreStage, RunKind};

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

pub(super) fn snapshots(state: &ClusterState) -> impl Iterator<Item = Operation> {
    let open = state.snapshots.iter().filter(|(_, it)| it.is_open());
    open.map(|(id, snapshot)| {
        let text = format!("snapshot on {}", snapshot.backup_member);
        Operation::new(Kind::Snapshot, id, text, "processing", "wait for its file")
            .started(&snapshot.by, snapshot.at_unix_ms)
            .on([&snapshot.backup_member])
            .cancellable(true)
    })
}

impl From<RunKind> for Kind {
    fn from(what: RunKind) -> Kind {
        match what {
            RunKind::Backup => Kind::Backup,
            RunKind::Verify => Kind::Verify,
            RunKind::Prune => Kind::Prune,
        }
    }
}

/// Only its member can cancel a run, and says so in its report.
pub(super) fn runs(state: &ClusterState) -> impl Iterator<Item = Operation> {
    let open = state.backup_runs.iter().filter(|run| run.is_open());
    open.map(|run| {
        let kind = Kind::from(run.what);
        let text = format!("{} run on {}", kind.as_str(), run.backup_member);
        let next = format!("wait for it to end; {} controls later runs", run.what.key());
        Operation::new(kind, run.index, text, "running", next)
            .started("schedule", run.began_unix_ms)
            .on([&run.backup_member])
    })
}

pub(super) fn drill(state: &ClusterState) -> Option<Operation> {
    let drill = state.drills.running.as_ref()?;
    let (text, next) = (drill.request.title(), "wait for its result");
    let operation = Operation::new(Kind::Drill, drill.index, text, "running", next)
        .started(&drill.request.by, drill.began_unix_ms)
        .on(drill.runner.as_ref().map(|runner| &runner.member));
    Some(operation.cancellable(true))
}
