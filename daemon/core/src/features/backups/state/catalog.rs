//! The replicated backup catalog.
//!
//! It lists backups for members that cannot read the repository, and while the repository is
//! unreachable. The repository is authoritative: the catalog is rebuilt from it.

use serde::{Deserialize, Serialize};

use crate::base::{Epoch, Lsn, MemberName, TimelineId};

/// Number of most recent backups kept in the catalog: more than a year of daily backups, in a few
/// hundred kilobytes.
pub const BACKUPS_KEPT: usize = 500;

/// A base backup in the repository.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct CataloguedBackup {
    /// The backup's id in the repository.
    pub id: String,
    /// The member that was backed up.
    pub member: MemberName,
    /// The latest epoch at the time of the backup.
    pub epoch: Epoch,
    /// The timeline of the backup's WAL.
    pub timeline: TimelineId,
    /// The LSN at which the backup is consistent.
    pub end: Lsn,
    /// The start time, in Unix milliseconds.
    pub began_unix_ms: i64,
    /// The end time, in Unix milliseconds.
    pub ended_unix_ms: i64,
    /// The uncompressed size, in bytes.
    pub bytes: u64,
    /// Major version of PostgreSQL.
    pub major: u32,
    /// The backup type for display: full, full with the reason for a fallback, or its parent
    /// backup.
    pub kind: String,
    /// The other backups needed to restore this one, starting with the full backup.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub builds_on: Vec<String>,
}
