//! What the cluster state says about backups.

use super::state::run::{BackupRun, RunKind};
use crate::base::Recurrence;
use crate::cluster::state::ClusterState;
use crate::features::settings::values::Settings;

impl RunKind {
    /// The configured schedule for this kind.
    pub fn schedule(self, settings: &Settings) -> &Recurrence {
        match self {
            RunKind::Backup => &settings.backup_schedule,
            RunKind::Verify => &settings.recovery.verify_schedule,
            RunKind::Prune => &settings.recovery.prune_schedule,
        }
    }
}

impl ClusterState {
    /// The run of this kind that is in progress.
    pub fn open_run(&self, kind: RunKind) -> Option<&BackupRun> {
        self.runs(kind).find(|run| run.is_open())
    }

    /// All retained runs of one kind, oldest first.
    pub fn runs(&self, kind: RunKind) -> impl DoubleEndedIterator<Item = &BackupRun> {
        self.backup_runs.iter().filter(move |run| run.what == kind)
    }

    /// The latest successful run of this kind.
    pub fn newest_success(&self, kind: RunKind) -> Option<&BackupRun> {
        self.runs(kind).rev().find(|run| run.is_success())
    }

    /// The latest scheduled backup that was stored successfully.
    pub fn stored_backup(&self) -> Option<&BackupRun> {
        self.newest_success(RunKind::Backup)
    }
}
