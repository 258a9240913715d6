//! What a member reports about its repository, archiving and backup jobs.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::archive_audit::ArchiveAudit;
use super::archive_position::{ArchivePosition, DeliveredWal};
use super::archive_report::{ArchiveReport, RepositoryIdentity};
use super::job::{JobRecords, ManualJob};
use super::repository::BackupSetupReport;
use super::run::FailedBackup;
use crate::base::{Epoch, MemberName};

/// This part of a member's [`Health`](crate::Health).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupsHealth {
    /// WAL archiving progress, if this is a primary that archives.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub archive: Option<ArchiveReport>,
    /// The result of the archive audit, if this member ran it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub audit: Option<ArchiveAudit>,
    /// Whether a backup repository is configured.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_repository: bool,
    /// Whether only a primary can back up to that repository.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub backs_up_primary_only: bool,
    /// Whether the member can read the repository: it is unencrypted, or the member has a key.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub reads_repository: bool,
    /// Always true. Members of 0.4.0 update the backup catalog only if every report says so.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub knows_catalogue: bool,
    /// A description of the progress of the backup that the member is taking and can cancel.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backing_up: Option<String>,
    /// The outcomes of jobs, whichever member ran them.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub job_records: JobRecords,
    /// The backup repository that this member expects to find.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub repository: Option<RepositoryIdentity>,
    /// Whether its configured repository belongs to another cluster.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_foreign_repository: bool,
    /// Its backup configuration.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "backup")]
    pub setup: Option<Box<BackupSetupReport>>,
    /// Its config file has a `restore_command`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_restore_command: bool,
    /// The running manual jobs, and the last manual verification and prune that ended.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub jobs: Vec<ManualJob>,
    /// Set if this daemon's latest backup failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failed_backup: Option<FailedBackup>,
    /// How far this member had archived when it last was the primary.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub archive_position: Option<ArchivePosition>,
    /// The epoch in which this primary stopped with the whole cluster, and whether it archived everything.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub final_archiving: Option<(Epoch, bool)>,
    /// The latest stranded WAL that it knows to be archived.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub delivered_wal: Option<DeliveredWal>,
    /// The other members that it last saw with stranded WAL. A new Raft leader has no report of a stopped one.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub wal_holders: Vec<MemberName>,
}
