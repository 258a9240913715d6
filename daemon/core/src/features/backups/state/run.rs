//! Scheduled backup, verification and prune runs.
//!
//! Running and recent runs are replicated, so a new leader neither repeats nor skips one.

use serde::{Deserialize, Serialize};

use crate::base::InvalidKeyword;
use crate::base::{Epoch, MemberName};

/// Number of runs retained per kind. The latest successful run is always retained.
pub const RUNS_KEPT: usize = 20;
/// Maximum attempts per scheduled time. A failure that survives three attempts needs an operator,
/// and the schedule will fire again anyway.
pub const MAX_RUN_ATTEMPTS: u32 = 3;

/// The kind of a scheduled run.
#[derive(
    Clone,
    Copy,
    Debug,
    Default,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Serialize,
    Deserialize,
    strum::IntoStaticStr,
)]
#[serde(rename_all = "snake_case")]
#[strum(serialize_all = "snake_case")]
pub enum RunKind {
    /// Takes a base backup.
    #[default]
    Backup,
    /// Verifies the latest backup.
    Verify,
    /// Deletes backups and WAL that are no longer needed.
    Prune,
}

impl RunKind {
    /// All kinds.
    pub const ALL: [RunKind; 3] = [RunKind::Backup, RunKind::Verify, RunKind::Prune];

    /// The name shown in output and history.
    pub fn as_str(self) -> &'static str {
        self.into()
    }

    /// The key of the setting that schedules this kind.
    pub fn key(self) -> &'static str {
        match self {
            RunKind::Backup => "backup_schedule",
            RunKind::Verify => "verify_schedule",
            RunKind::Prune => "prune_schedule",
        }
    }

    /// The schedule that `clusterctl backup enable` sets if there is none.
    pub fn initial_schedule(self) -> &'static str {
        match self {
            RunKind::Backup => "daily 02:00",
            RunKind::Verify => "weekly sun 04:00",
            RunKind::Prune => "daily 05:00",
        }
    }

    /// Whether this is `Backup`. Older versions know no other kind, so it is omitted when
    /// serializing.
    pub fn is_backup(&self) -> bool {
        *self == RunKind::Backup
    }
}

/// One scheduled run.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct BackupRun {
    /// The log index at which the run began, which also identifies it.
    pub index: u64,
    /// The kind of run.
    #[serde(default, skip_serializing_if = "RunKind::is_backup")]
    pub what: RunKind,
    /// The scheduled time that the run belongs to, in Unix milliseconds.
    pub due_unix_ms: u64,
    /// The attempt number for that scheduled time, starting at 1.
    pub attempt: u32,
    /// When the run began, in Unix milliseconds on the proposer's clock.
    pub began_unix_ms: u64,
    /// The member that performs the run.
    #[serde(rename = "taker")]
    pub backup_member: MemberName,
    /// Identifies that member's daemon process, so a restarted daemon can detect an interrupted
    /// run.
    pub daemon_start: String,
    /// The epoch in which the run began.
    pub epoch: Epoch,
    /// The run's progress.
    pub stage: BackupStage,
}

/// A member's latest backup attempt, scheduled or manual, if it failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FailedBackup {
    /// When it failed, by the member's clock.
    pub at_unix_ms: u64,
    /// It was interrupted after storing data, and the next backup on this member continues it.
    pub is_resumable: bool,
}

/// The progress of a run.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub enum BackupStage {
    /// The run is in progress.
    Running,
    /// The run has ended.
    Ended {
        /// The end time, in Unix milliseconds on the proposer's clock.
        at_unix_ms: u64,
        /// The result.
        outcome: BackupOutcome,
    },
}

/// The result of a run.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub enum BackupOutcome {
    /// The backup's manifest is in the repository.
    Stored {
        /// The backup's id in the repository.
        id: String,
        /// The backup's stored size.
        bytes: u64,
    },
    /// The run failed.
    Failed {
        /// The error message.
        why: String,
    },
    /// A verification ran, with this result.
    Verified(Box<Verification>),
    /// Expired backups and WAL were deleted.
    Pruned {
        /// A summary of what was deleted.
        what: String,
    },
}

/// The result of a backup verification.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Verification {
    /// Whether the verification passed.
    pub verdict: Verdict,
    /// The requested verification level.
    pub level: VerifyLevel,
    /// The verified backup, or `None` if none could be selected.
    pub backup: Option<String>,
    /// Number of bytes read.
    pub bytes: u64,
    /// Milliseconds from the start of the restore to the first answered query.
    pub rto_ms: Option<u64>,
    /// Age of the latest commit in the restored copy, in milliseconds.
    pub rpo_ms: Option<u64>,
    /// The name of the host that ran the verification.
    pub host: String,
    /// The version of the binary that ran the verification.
    pub version: String,
    /// The version of the PostgreSQL server that was started.
    pub postgres: Option<String>,
    /// The actor that requested the verification.
    pub by: String,
    /// The first problems found.
    pub problems: Vec<String>,
}

/// The overall result of a verification.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, strum::IntoStaticStr)]
#[serde(rename_all = "SCREAMING_SNAKE_CASE")]
#[strum(serialize_all = "SCREAMING_SNAKE_CASE")]
pub enum Verdict {
    /// All requested checks passed.
    Successful,
    /// A check failed or could not be run.
    Failed,
    /// The verification did not finish within `verify_timeout`.
    TimedOut,
}

impl Verdict {
    /// The name shown in output and history.
    pub fn as_str(self) -> &'static str {
        self.into()
    }
}

impl BackupOutcome {
    /// Whether the run succeeded.
    pub fn is_success(&self) -> bool {
        self.failure().is_none()
    }

    /// The error message, or `None` if the run succeeded.
    pub fn failure(&self) -> Option<String> {
        match self {
            BackupOutcome::Stored { .. } | BackupOutcome::Pruned { .. } => None,
            BackupOutcome::Failed { why } => Some(why.clone()),
            BackupOutcome::Verified(verification) => match verification.verdict {
                Verdict::Successful => None,
                Verdict::Failed | Verdict::TimedOut => Some(format!(
                    "{}: {}",
                    verification.verdict.as_str(),
                    verification.problems.join("; ")
                )),
            },
        }
    }

    /// Whether a run of `kind` can have this outcome.
    pub fn matches_kind(&self, kind: RunKind) -> bool {
        match self {
            BackupOutcome::Stored { .. } => kind == RunKind::Backup,
            BackupOutcome::Verified(_) => kind == RunKind::Verify,
            BackupOutcome::Pruned { .. } => kind == RunKind::Prune,
            BackupOutcome::Failed { .. } => true,
        }
    }

    /// Whether a retry could succeed. A timeout is not retried, because it would time out again.
    fn is_retryable(&self) -> bool {
        match self {
            BackupOutcome::Stored { .. } | BackupOutcome::Pruned { .. } => false,
            BackupOutcome::Failed { .. } => true,
            BackupOutcome::Verified(verification) => verification.verdict == Verdict::Failed,
        }
    }
}

impl BackupRun {
    /// Whether the run is in progress.
    pub fn is_open(&self) -> bool {
        self.stage == BackupStage::Running
    }

    /// The end time and outcome, if the run has ended.
    pub fn ended(&self) -> Option<(u64, &BackupOutcome)> {
        match &self.stage {
            BackupStage::Running => None,
            BackupStage::Ended {
                at_unix_ms,
                outcome,
            } => Some((*at_unix_ms, outcome)),
        }
    }

    /// Whether the run succeeded.
    pub fn is_success(&self) -> bool {
        self.ended()
            .is_some_and(|(_, outcome)| outcome.is_success())
    }

    /// The end time, if the run failed with a retryable outcome.
    pub fn failed_at(&self) -> Option<u64> {
        let (at, outcome) = self.ended()?;
        outcome.is_retryable().then_some(at)
    }
}

/// The depth of a scheduled verification. Each level includes the previous ones.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[derive(strum::EnumString, strum::IntoStaticStr)]
#[strum(serialize_all = "lowercase")]
#[strum(parse_err_ty = InvalidKeyword, parse_err_fn = invalid_level)]
pub enum VerifyLevel {
    /// Checks every object of the backup.
    Files,
    /// Checks the archived WAL from the backup to the end of the archive.
    Archive,
    /// Restores the backup and starts PostgreSQL on it.
    #[default]
    Start,
    /// Compares every table with a running standby at the same LSN.
    Replay,
}

impl VerifyLevel {
    /// The name used in settings.
    pub fn as_str(self) -> &'static str {
        self.into()
    }
}

fn invalid_level(text: &str) -> InvalidKeyword {
    InvalidKeyword::new(
        "verification level",
        text,
        "files, archive, start or replay",
    )
}
