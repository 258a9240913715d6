//! The outcomes of jobs that Raft does not record.
//!
//! Each member merges the others' records into its own, and stores and reports the result. An
//! outcome therefore outlives the member that ran the job, without periodic writes to Raft.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::run::RunKind;
use crate::base::MemberName;
use crate::base::text::bounded;

/// What a job does.
#[derive(Clone, Copy, Debug, PartialEq, Eq, strum::IntoStaticStr)]
#[strum(serialize_all = "kebab-case")]
pub enum JobKind {
    /// Archives WAL to the repository.
    Archive,
    /// Archives WAL with the operator's `archive_command`.
    ArchiveCommand,
    /// Takes base backups.
    Backup,
    /// Verifies the latest backup.
    Verification,
    /// Deletes expired backups and WAL.
    Pruning,
    /// Updates one off-site copy of the repository.
    Copy,
    /// Checks one member's data for corruption.
    Scrub,
    /// Takes cluster snapshots.
    Snapshot,
    /// Runs one kind of drill.
    Drill,
    /// Delivers events to one webhook.
    Webhook,
}

impl JobKind {
    /// The name used in output and metrics.
    pub fn as_str(self) -> &'static str {
        self.into()
    }

    /// The job of this kind for `target`, which is empty if there can be only one.
    pub fn id(self, target: &str) -> JobId {
        JobId(format!("{}:{target}", self.as_str()))
    }
}

impl From<RunKind> for JobKind {
    fn from(kind: RunKind) -> JobKind {
        match kind {
            RunKind::Backup => JobKind::Backup,
            RunKind::Verify => JobKind::Verification,
            RunKind::Prune => JobKind::Pruning,
        }
    }
}

/// A kind and a target. It is text, so that a member can read a report with kinds that it lacks.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub struct JobId(String);

impl JobId {
    /// The target, if the job is of this kind.
    pub fn target(&self, kind: JobKind) -> Option<&str> {
        self.0.strip_prefix(kind.as_str())?.strip_prefix(':')
    }
}

/// Where and why a job failed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobFailure {
    /// `None` if no member could run the job.
    pub member: Option<MemberName>,
    /// The error message.
    pub why: String,
}

impl JobFailure {
    /// A failure on a member, with a message that is short enough for reports.
    pub fn on(member: &MemberName, why: &str) -> JobFailure {
        JobFailure {
            member: Some(member.clone()),
            why: bounded(why),
        }
    }
}

/// The latest outcomes of one job. Times are Unix milliseconds.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct JobRecord {
    /// When the record last changed; 0 before the first attempt.
    pub at: u64,
    /// The last success.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub success: Option<u64>,
    /// Set if the last attempt failed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub failure: Option<JobFailure>,
    /// Why the reporting member cannot run the job. It is not merged.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub obstacle: Option<String>,
}

/// A member reports a record for each job that it is configured to run.
pub type JobRecords = BTreeMap<JobId, JobRecord>;

impl JobRecord {
    /// The record of one attempt.
    pub fn of(at: u64, failure: Option<JobFailure>) -> JobRecord {
        JobRecord {
            at,
            success: failure.is_none().then_some(at),
            failure,
            obstacle: None,
        }
    }

    /// Keeps the later outcome and the later success. A failure wins a tie.
    pub fn merge(&mut self, other: &JobRecord) {
        self.success = self.success.max(other.success);
        if (other.at, other.failure.is_some()) > (self.at, self.failure.is_some()) {
            self.at = other.at;
            self.failure.clone_from(&other.failure);
        }
    }

    /// Replaces the last outcome, even if that came from a member whose clock is ahead.
    pub fn supersede(&mut self, now: u64, failure: Option<JobFailure>) {
        self.at = now.max(self.at.saturating_add(1));
        self.failure = failure;
    }
}

impl FromIterator<JobRecord> for JobRecord {
    fn from_iter<T: IntoIterator<Item = JobRecord>>(all: T) -> JobRecord {
        let mut merged = JobRecord::default();
        for record in all {
            merged.merge(&record);
        }
        merged
    }
}

/// A backup, verification or prune that an operator requested from one member.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ManualJob {
    /// What it does.
    pub what: RunKind,
    /// The actor and the reason.
    pub by: String,
    /// When it began, by the member's clock.
    pub began_unix_ms: u64,
    /// When it ended.
    pub ended_unix_ms: Option<u64>,
    /// Why it failed.
    pub failure: Option<String>,
}
