//! Why a snapshot, or a step of the snapshot loop, failed.

use std::io;
use std::path::PathBuf;

use cluster_backup::codec::keys::KeyError;
use cluster_core::features::snapshots::state::PartStatus;
use cluster_core::{MemberName, TimelineId};

use crate::features::backups::error::BackupError;
use crate::peer::messages::ProposeError;

#[derive(Debug, thiserror::Error)]
pub(super) enum SnapshotError {
    #[error(transparent)]
    Postgres(#[from] cluster_postgres::Error),
    #[error(transparent)]
    Pack(#[from] cluster_backup::Error),
    #[error(transparent)]
    Source(#[from] BackupError),
    #[error(transparent)]
    Propose(#[from] ProposeError),
    #[error(transparent)]
    Task(#[from] tokio::task::JoinError),
    #[error("could not {action} {}", path.display())]
    Io {
        action: &'static str,
        path: PathBuf,
        source: io::Error,
    },
    #[error("{0}")]
    InvalidRecipient(KeyError),
    #[error("the snapshot is no longer in the cluster state")]
    Deleted,
    #[error("the snapshot is already {}: {why}", status.as_str())]
    Ended { status: PartStatus, why: String },
    #[error("the primary changed while the snapshot was being taken")]
    EpochChanged,
    #[error("the copy is on timeline {0}, not the primary's")]
    WrongTimeline(TimelineId),
    #[error("this member has no PostgreSQL")]
    NoPostgres,
    #[error("this member is not in the cluster state yet")]
    NotMember,
    #[error("{0} is taking a backup")]
    Busy(MemberName),
    #[error("not enough disk space in {}: {needed} bytes needed, {available} available", directory.display())]
    DiskSpace {
        directory: PathBuf,
        needed: u64,
        available: u64,
    },
    #[error("could not add this member's description to the snapshot")]
    NoDescription,
    #[error("clusterd is shutting down")]
    ShuttingDown,
}

impl SnapshotError {
    pub fn io(action: &'static str, path: impl Into<PathBuf>, source: io::Error) -> SnapshotError {
        let path = path.into();
        SnapshotError::Io {
            action,
            path,
            source,
        }
    }
}
