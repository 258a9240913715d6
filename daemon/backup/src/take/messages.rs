//! The JSON lines between clusterd, which holds backup mode, and `clusterd-backup take`.

use std::collections::BTreeMap;
use std::path::PathBuf;

use cluster_core::base::progress::Progress;
use cluster_core::{CataloguedBackup, Epoch, Lsn, MemberName, RecoverySettings, TimelineId};
use serde::{Deserialize, Serialize};

use super::policy::RequestedBackupType;
use crate::{Manifest, Options};

/// The first line to the worker.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Request {
    /// The location of the repository.
    pub repository: String,
    /// The identifier in its marker, if that is readable.
    pub repository_id: Option<String>,
    /// Options for writing.
    pub writer: Options,
    /// Options for reading.
    pub reader: Options,
    /// The directory of the local indexes and the record of an unfinished backup.
    pub cache: PathBuf,
    /// The data directory.
    pub data: PathBuf,
    /// The ID, unless an interrupted backup is resumed.
    pub id: String,
    /// The system identifier.
    pub database: u64,
    /// PostgreSQL's major version.
    pub major: u32,
    /// The member that is backed up.
    pub member: MemberName,
    /// The newest epoch.
    pub epoch: Epoch,
    /// The member's integrity findings. With any, invalid pages are copied as they are.
    pub findings: Vec<String>,
    /// The requested type.
    pub requested: RequestedBackupType,
    /// The settings that select the type otherwise.
    pub settings: RecoverySettings,
    /// The usable backups, in case the credentials cannot read the repository.
    pub catalog: Vec<CataloguedBackup>,
    /// Whether an interrupted backup may be continued.
    pub may_resume: bool,
    /// Why an earlier attempt could not use its parent.
    pub full_because: Option<String>,
}

/// The later lines to the worker, in this order.
#[derive(Debug, Serialize, Deserialize)]
pub enum ServerEvent {
    /// Answers [`WorkerEvent::Ready`].
    Started(Started),
    /// Repeated during the scan.
    Wal(WalPosition),
    /// Answers [`WorkerEvent::Scanned`].
    Stopped(Stopped),
}

/// The server's state at the start of backup mode.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Started {
    /// Where WAL replay will start.
    pub start: Lsn,
    /// `data_checksums`.
    pub has_checksums: bool,
    /// `block_size`, in bytes.
    pub block_size: u64,
    /// `segment_size`, in blocks.
    pub segment_blocks: u32,
    /// `wal_segment_size`, in bytes.
    pub wal_segment_bytes: u64,
}

/// How far `pg_wal` is known to be valid.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct WalPosition {
    /// The timeline of `lsn`, or a descendant.
    pub timeline: TimelineId,
    /// The flush position of a primary, or the replay position of a standby.
    pub lsn: Lsn,
}

/// The server's state at the end of backup mode.
#[derive(Debug, Serialize, Deserialize)]
pub struct Stopped {
    /// The content of `backup_label`.
    pub label: String,
    /// The content of `tablespace_map`.
    pub tablespace_map: String,
    /// Where the backup becomes consistent.
    pub end: Lsn,
    /// The position just afterwards.
    pub wal: WalPosition,
    /// The names of the databases, by OID.
    pub databases: BTreeMap<u32, String>,
}

/// A line from the worker.
#[derive(Debug, Serialize, Deserialize)]
pub enum WorkerEvent {
    /// Asks for backup mode.
    Ready {
        /// The backup ID.
        id: String,
        /// Its type, for display.
        kind: String,
        /// Whether it continues an interrupted backup.
        is_resumed: bool,
    },
    /// The bytes of the data directory that have been scanned.
    Progress(Progress),
    /// The WAL before this position is no longer needed.
    WalCopied(Lsn),
    /// Asks for the end of backup mode.
    Scanned,
    /// The last line.
    Ended(Result<Box<Stored>, Failure>),
}

/// A complete backup. Unlike its manifest, this does not grow with the database.
#[derive(Debug, Serialize, Deserialize)]
pub struct Stored {
    /// Its catalog entry.
    pub entry: CataloguedBackup,
    /// The system identifier.
    pub database: u64,
    /// The integrity findings that mark it.
    pub findings: Vec<String>,
}

impl From<Manifest> for Stored {
    fn from(manifest: Manifest) -> Stored {
        Stored {
            entry: manifest.entry(),
            database: manifest.database,
            findings: manifest.findings,
        }
    }
}

/// Why an attempt failed.
#[derive(Debug, Serialize, Deserialize, thiserror::Error)]
#[error("{message}")]
pub struct Failure {
    /// Determines what happens next.
    pub cause: Cause,
    /// The error with its sources.
    pub message: String,
}

/// The classes of failure.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Cause {
    /// A page is invalid, or the disk could not read it.
    UnreadableData,
    /// The server's role, timeline or tablespaces changed, it copied a database, or it ended backup mode.
    ServerChanged,
    /// The store failed, and the credentials file has been replaced since it was read.
    CredentialsRenewed,
    /// What the interrupted backup stored cannot be used.
    NotResumable,
    /// The parent is damaged or gone.
    BadParent,
    /// The store failed, or the worker was killed.
    Interrupted,
    /// Anything else.
    Other,
}

impl Cause {
    /// Classifies `error`.
    pub fn of(self, error: &(dyn std::error::Error + 'static)) -> Failure {
        Failure {
            cause: self,
            message: cluster_host::error_chain(error),
        }
    }
}
