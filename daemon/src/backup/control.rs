//! The interface through which the API and the scheduler start backups and restores.

use std::time::Duration;

use async_trait::async_trait;
use cluster_backup::Manifest;
use cluster_backup::format::restore_messages::{Planned, RunningSandbox};
use cluster_core::model::backup::restore::RestoreTarget;
use cluster_core::model::{CataloguedBackup, MemberName};

use super::cli::BackupCli;
use super::error::{BackupError, RestoreError};

/// Base backup operations on this member.
#[async_trait]
pub trait BackupControl: Send + Sync {
    /// Takes a backup and returns once its manifest is stored in the repository.
    async fn create(
        &self,
        by: &str,
        backup_type: RequestedBackupType,
    ) -> Result<Manifest, BackupError>;
    /// Returns the progress of the running backup.
    fn progress(&self) -> Option<BackupProgress>;
    /// Returns the member that must take the backup, if only one currently can.
    fn required_member(&self) -> Option<MemberName>;
    /// Lists the backups in the repository.
    async fn list(&self) -> ListedBackups;
}

/// Progress of a base backup, in uncompressed bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct BackupProgress {
    /// Bytes stored so far.
    pub stored_bytes: u64,
    /// The estimated total; 0 if unknown.
    pub total_bytes: u64,
}

/// The result of listing backups.
#[derive(Clone, Debug)]
pub struct ListedBackups {
    /// The location of the repository.
    pub repository: String,
    /// The backups, oldest first.
    pub backups: Vec<CataloguedBackup>,
    /// Set if the repository could not be read; `backups` then comes from the replicated catalog.
    pub read_error: Option<String>,
}

/// The requested type of backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RequestedBackupType {
    /// Full or incremental, according to the settings.
    Auto,
    /// A full backup, regardless of the settings.
    Full,
    /// The changes since the latest full backup.
    Differential,
    /// The changes since the latest backup of any type.
    Incremental,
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
        keep_for: Duration,
        by: &str,
    ) -> Result<RunningSandbox, RestoreError>;
}
