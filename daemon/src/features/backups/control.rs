//! The interface through which the API and the scheduler start backups and restores.

use std::time::Duration;

use async_trait::async_trait;
use cluster_backup::format::restore_messages::{Planned, RestoreProgress, RestoredTables};
use cluster_backup::take::messages::Stored;
pub use cluster_backup::take::policy::RequestedBackupType;
use cluster_core::base::progress::Progress;
use cluster_core::base::text::shortened;
use cluster_core::features::backups::state::job::ManualJob;
use cluster_core::features::restore::state::RestoreTarget;
use cluster_core::{CataloguedBackup, MemberName, RunKind};
use cluster_host::clock::now_unix_ms;
use tokio::sync::watch;

use super::cli::BackupCli;
use super::error::{BackupError, RestoreError};
use crate::features::restore::sandboxes::{Sandbox, Sandboxes};

/// Base backup operations on this member.
#[async_trait]
pub trait BackupControl: Send + Sync {
    /// Takes a backup and returns once its manifest is stored in the repository.
    async fn create(
        &self,
        by: &str,
        backup_type: RequestedBackupType,
    ) -> Result<Stored, BackupError>;
    /// Stops the running backup. Returns false if there is none that can be cancelled.
    async fn cancel(&self, by: &str) -> bool;
    /// Returns the progress of the running backup.
    fn progress(&self) -> Option<Progress>;
    /// Returns the member that must take the backup, if only one currently can.
    fn required_member(&self) -> Option<MemberName>;
    /// Lists the backups in the repository.
    async fn list(&self) -> ListedBackups;
    /// The manual jobs in this member's report.
    fn jobs(&self) -> &watch::Sender<Vec<ManualJob>>;
}

/// Lists a manual job among the open operations until it is dropped.
pub(crate) struct RunningJob {
    all: watch::Sender<Vec<ManualJob>>,
    job: ManualJob,
}

impl RunningJob {
    pub fn begin(backups: &dyn BackupControl, what: RunKind, by: &str) -> RunningJob {
        let job = ManualJob {
            what,
            by: shortened(by),
            began_unix_ms: now_unix_ms(),
            ended_unix_ms: None,
            failure: None,
        };
        let all = backups.jobs().clone();
        all.send_modify(|all| all.push(job.clone()));
        RunningJob { all, job }
    }

    /// Ends the job, and reports its result in place of the previous one.
    pub fn keep_result(self, failure: Option<&str>) {
        self.all.send_modify(|all| {
            all.retain(|job| job.ended_unix_ms.is_none() || job.what != self.job.what);
            all.push(ManualJob {
                ended_unix_ms: Some(now_unix_ms()),
                failure: failure.map(shortened),
                ..self.job.clone()
            });
        });
    }
}

impl Drop for RunningJob {
    fn drop(&mut self) {
        self.all.send_modify(|all| {
            if let Some(index) = all.iter().position(|job| *job == self.job) {
                all.remove(index);
            }
        });
    }
}

/// The result of listing backups.
#[derive(Clone, Debug)]
pub struct ListedBackups {
    /// The location of the repository.
    pub repository: String,
    /// The backups, oldest first.
    pub backups: Vec<CataloguedBackup>,
    /// Their conditions, if the repository could be read.
    pub conditions: cluster_backup::storage::usability::Conditions,
    /// The stored sizes, if they are known.
    pub sizes: Option<cluster_backup::storage::sizes::StoredSizes>,
    /// Set if the repository could not be read; `backups` then comes from the replicated catalog.
    pub read_error: Option<String>,
}

/// Point-in-time recovery operations on this member.
#[async_trait]
pub trait RestoreControl: Send + Sync {
    /// The repository that restores read.
    fn repository(&self) -> &BackupCli;
    /// Selects the backup and timeline for restoring to `target`, or fails if that is impossible.
    /// Changes nothing.
    async fn plan(
        &self,
        target: &RestoreTarget,
        backup: Option<&str>,
    ) -> Result<Planned, RestoreError>;
    /// Starts a standalone restore next to the running server. It is removed after `keep_for`.
    async fn sandbox(
        &self,
        target: &RestoreTarget,
        backup: Option<&str>,
        databases: &[String],
        keep_for: Duration,
        by: &str,
    ) -> Result<Sandbox, RestoreError>;
    /// The standalone restores that are running.
    fn sandboxes(&self) -> &Sandboxes;
    /// Loads tables as they were at `target` into this member's server. Without a `database`, they are
    /// in the application's. Dropping the future aborts it.
    async fn restore_tables(
        &self,
        target: &RestoreTarget,
        backup: Option<&str>,
        database: Option<&str>,
        tables: &[String],
        show: &(dyn Fn(RestoreProgress) + Sync),
    ) -> Result<RestoredTables, RestoreError>;
}
