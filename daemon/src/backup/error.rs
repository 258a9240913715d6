//! Why archiving or a base backup failed.

use cluster_core::model::MemberName;

/// An error from archiving or a base backup.
#[derive(Debug, thiserror::Error)]
pub(crate) enum BackupError {
    #[error(transparent)]
    Repository(#[from] cluster_backup::Error),
    #[error(transparent)]
    Task(#[from] tokio::task::JoinError),
    /// Copying the data directory failed.
    #[error(transparent)]
    Capture(anyhow::Error),
    #[error("could not read WAL segment {segment}")]
    ReadSegment {
        segment: String,
        source: std::io::Error,
    },
    #[error(
        "{repository} is the repository of cluster {cluster}, from whose snapshot {snapshot} this \
         cluster was restored; configure a different [backup] repository"
    )]
    ForeignRepository {
        repository: String,
        cluster: String,
        snapshot: String,
    },
    #[error("this server was not granted an epoch")]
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
    #[error("pgBackRest does not list the backup that it just took")]
    NotListed,
}
