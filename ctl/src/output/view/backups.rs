//! Views of scheduled backups, verifications and prunings, the WAL archive audit and recovery
//! objectives.

use cluster_proto::v1;
use serde::Serialize;

use super::non_empty;

/// The schedule and latest runs of backups, verifications or prunings.
#[derive(Clone, Debug, Serialize)]
#[allow(missing_docs)]
pub struct ScheduledJobView {
    pub schedule: String,
    pub next_unix_ms: Option<u64>,
    pub newest: Option<BackupRunView>,
    pub newest_stored: Option<BackupRunView>,
}

impl From<&v1::ScheduledBackups> for ScheduledJobView {
    fn from(message: &v1::ScheduledBackups) -> Self {
        Self {
            schedule: message.schedule.clone(),
            next_unix_ms: message.next_unix_ms,
            newest: message.newest.as_ref().map(BackupRunView::from),
            newest_stored: message.newest_stored.as_ref().map(BackupRunView::from),
        }
    }
}

#[derive(Clone, Debug, Serialize)]
#[allow(missing_docs)]
pub struct BackupRunView {
    pub member: String,
    pub due_unix_ms: u64,
    pub attempt: u32,
    pub began_unix_ms: u64,
    pub ended_unix_ms: Option<u64>,
    pub id: Option<String>,
    pub bytes: Option<u64>,
    pub failure: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub verification: Option<VerificationView>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub pruned: Option<String>,
}

impl From<&v1::BackupRun> for BackupRunView {
    fn from(run: &v1::BackupRun) -> Self {
        let id = non_empty(&run.id);
        Self {
            member: run.member.clone(),
            due_unix_ms: run.due_unix_ms,
            attempt: run.attempt,
            began_unix_ms: run.began_unix_ms,
            ended_unix_ms: run.ended_unix_ms,
            bytes: id.is_some().then_some(run.bytes),
            id,
            failure: non_empty(&run.failure),
            verification: run.verification.as_ref().map(VerificationView::from),
            pruned: non_empty(&run.pruned),
        }
    }
}

/// The result of a backup verification.
#[derive(Clone, Debug, Serialize)]
#[allow(missing_docs)]
pub struct VerificationView {
    pub verdict: String,
    pub level: String,
    pub backup: Option<String>,
    pub bytes: u64,
    pub rto_ms: Option<u64>,
    pub rpo_ms: Option<u64>,
    pub host: String,
    pub version: String,
    pub postgres: Option<String>,
    pub by: String,
    pub problems: Vec<String>,
}

impl From<&v1::Verification> for VerificationView {
    fn from(message: &v1::Verification) -> Self {
        Self {
            verdict: message.verdict.clone(),
            level: message.level.clone(),
            backup: non_empty(&message.backup),
            bytes: message.bytes,
            rto_ms: message.rto_ms,
            rpo_ms: message.rpo_ms,
            host: message.host.clone(),
            version: message.version.clone(),
            postgres: non_empty(&message.postgres),
            by: message.by.clone(),
            problems: message.problems.clone(),
        }
    }
}

/// A recovery objective and its latest measurement.
#[derive(Clone, Debug, Serialize)]
#[allow(missing_docs)]
pub struct ObjectiveView {
    pub name: String,
    pub limit_ms: Option<u64>,
    pub measured_ms: Option<u64>,
    pub at_unix_ms: Option<u64>,
    pub since_unix_ms: Option<u64>,
    pub of: String,
    pub verdict: String,
}

impl From<&v1::Objective> for ObjectiveView {
    fn from(message: &v1::Objective) -> Self {
        Self {
            name: message.name.clone(),
            limit_ms: message.limit_ms,
            measured_ms: message.measured_ms,
            at_unix_ms: message.at_unix_ms,
            since_unix_ms: message.since_unix_ms,
            of: message.of.clone(),
            verdict: message.verdict.clone(),
        }
    }
}

/// The result of checking the WAL archive for gaps since the oldest backup.
#[derive(Clone, Debug, Serialize)]
#[allow(missing_docs)]
pub struct AuditView {
    pub member: String,
    pub looked_unix_ms: u64,
    pub failure: Option<String>,
    pub found_unix_ms: Option<u64>,
    pub backups: u64,
    pub segments: u64,
    pub first_backup: Option<String>,
    pub first_unix_ms: Option<u64>,
    pub missing: u64,
    pub missing_names: Vec<String>,
    pub problems: Vec<String>,
}

impl From<&v1::ArchiveAudit> for AuditView {
    fn from(audit: &v1::ArchiveAudit) -> Self {
        Self {
            member: audit.member.clone(),
            looked_unix_ms: audit.looked_unix_ms,
            failure: non_empty(&audit.failure),
            found_unix_ms: audit.found_unix_ms,
            backups: audit.backups,
            segments: audit.segments,
            first_backup: non_empty(&audit.first_backup),
            first_unix_ms: audit.first_unix_ms,
            missing: audit.missing,
            missing_names: audit.missing_names.clone(),
            problems: audit.problems.clone(),
        }
    }
}
