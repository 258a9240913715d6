//! The schema of `snapshot.json`, the first entry of a snapshot.

use std::collections::BTreeMap;

use cluster_core::features::snapshots::state::{MemberPart, Origin};
use cluster_core::{ClusterName, MemberName};
use serde::{Deserialize, Serialize};

use crate::format::tablespaces::TablespaceDirs;

/// The format version of a snapshot without tablespaces.
pub(super) const FORMAT: u32 = 1;
/// The format version with tablespaces, which a reader of version 1 would silently omit.
pub(super) const WITH_TABLESPACES: u32 = 2;

/// One entry of the tar archive.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SnapshotEntry {
    /// The original file name, such as `base.tar` or `settings.json`.
    pub name: String,
    /// The size before compression and encryption, in bytes.
    pub bytes: u64,
    /// The SHA-256 before compression and encryption.
    pub sha256: String,
    /// The name of the tar entry.
    pub entry: String,
    /// The size of the tar entry, in bytes.
    pub stored_bytes: u64,
    /// The SHA-256 of the tar entry.
    pub stored_sha256: String,
}

/// One member's contribution to a snapshot.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct MemberEntry {
    /// `completed` or `missing`.
    pub status: String,
    /// Why the member's report is missing.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub why: Option<String>,
    /// The member's report.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub part: Option<MemberPart>,
}

/// Describes a snapshot.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Document {
    /// The format version.
    pub format: u32,
    /// The snapshot ID, the source cluster and the consistency point.
    pub origin: Origin,
    /// The cluster's name.
    pub name: ClusterName,
    /// The member that was backed up.
    #[serde(rename = "taker")]
    pub backup_member: MemberName,
    /// System identifier of the database.
    pub database: u64,
    /// Major version of PostgreSQL.
    pub major: u32,
    /// The start time, in Unix milliseconds.
    pub began_unix_ms: i64,
    /// The end time of the base backup, in Unix milliseconds.
    pub ended_unix_ms: i64,
    /// The public keys that the snapshot is encrypted for. Empty if it is not encrypted.
    pub recipients: Vec<String>,
    /// The status of each member.
    pub members: BTreeMap<MemberName, MemberEntry>,
    /// The original tablespace locations, by OID.
    #[serde(default, skip_serializing_if = "TablespaceDirs::is_empty")]
    pub tablespaces: TablespaceDirs,
    /// The integrity findings of the member that was backed up.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub findings: Vec<String>,
    /// Every entry except this document and the footer.
    pub pieces: Vec<SnapshotEntry>,
}

impl Document {
    /// The unpacked size in bytes.
    pub fn bytes(&self) -> u64 {
        let sizes = self.pieces.iter().map(|piece| piece.bytes);
        sizes.fold(0, u64::saturating_add)
    }
}
