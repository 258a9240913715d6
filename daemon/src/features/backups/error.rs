//! Why archiving, a base backup or a restore failed.

use std::time::Duration;

use cluster_backup::take::messages::{Cause, Failure};
use cluster_core::{Lsn, MemberName};
use jiff::Timestamp;

/// An error from archiving or a base backup.
#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    #[error(transparent)]
    Repository(#[from] cluster_backup::Error),
    #[error(transparent)]
    Task(#[from] tokio::task::JoinError),
    #[error(transparent)]
    Postgres(#[from] cluster_postgres::Error),
    #[error(transparent)]
    UnknownMajor(#[from] cluster_host::formats::UnknownMajor),
    /// Copying the data directory failed.
    #[error(transparent)]
    Capture(#[from] Failure),
    #[error("this member is changing to another database, for a major upgrade or its undo")]
    OtherDatabase,
    #[error("the standby was promoted during the backup")]
    Promoted,
    #[error("the backup was cancelled by {0}")]
    Cancelled(String),
    #[error("could not read WAL segment {segment}")]
    ReadSegment {
        segment: String,
        source: std::io::Error,
    },
    #[error("this server is not the current primary")]
    NoEpoch,
    #[error("the cluster's system identifier is not known yet")]
    UnknownSystemIdentifier,
    #[error("the cluster has not been bootstrapped yet")]
    NotBootstrapped,
    #[error("{0} is already taking a backup or a snapshot")]
    Busy(MemberName),
    #[error("the data of {0} is corrupt; take the backup on another member")]
    Corrupt(MemberName),
    #[error("pgBackRest can back up only the primary, which is {0}")]
    NotPrimary(MemberName),
    #[error("pgBackRest can back up only the primary, and there is none")]
    NoPrimary,
    /// pgBackRest's backup failed.
    #[error(transparent)]
    PgBackRest(cluster_backup::Error),
    #[error("pgBackRest does not list the backup that it just took")]
    NotListed,
}

impl BackupError {
    /// Whether a backup began and failed. A refusal has a cause that `status` reports by itself.
    pub(crate) fn is_failed_attempt(&self) -> bool {
        matches!(
            self,
            Self::Capture(_) | Self::Promoted | Self::PgBackRest(_) | Self::NotListed
        )
    }

    /// Whether the next backup can use what this one stored.
    pub(crate) fn is_interruption(&self) -> bool {
        matches!(self, Self::Cancelled(_))
            || matches!(self, Self::Capture(failure) if failure.cause == Cause::Interrupted)
    }
}

/// An error from planning or running a restore.
#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    #[error(transparent)]
    Backup(#[from] BackupError),
    #[error("cannot replace the data of {0}: {1}")]
    Layout(MemberName, String),
    #[error("recovery target {0} is in the future")]
    FutureTime(Timestamp),
    #[error("recovery target {target} is not written yet: the cluster is at {newest}")]
    FutureLsn { target: Lsn, newest: Lsn },
    #[error("could not plan the restore within {} s", limit.as_secs())]
    PlanTimedOut { limit: Duration },
    #[error("could not run clusterd-backup: {0}")]
    Spawn(std::io::Error),
    #[error("could not read the output of clusterd-backup")]
    NoOutput,
    /// The error message of `clusterd-backup`.
    #[error("{0}")]
    Failed(String),
    /// A signal or the store ended the run, and another may continue it.
    #[error("{0}")]
    Interrupted(String),
    /// It failed after it may have changed the running database.
    #[error("{0}")]
    Incomplete(String),
    #[error("{message}")]
    NoSpace {
        message: String,
        needs: u64,
        available: u64,
    },
    #[error("clusterd-backup exited without an error message")]
    Exited,
    #[error("clusterd-backup did not produce the requested kind of restore")]
    UnexpectedResult,
}
