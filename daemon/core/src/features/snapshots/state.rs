//! Cluster snapshots: a base backup and the cluster's metadata in one file, kept by the member that
//! took it.
//!
//! The snapshot catalog is replicated, so any member can report a snapshot's status.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::base::ids::InvalidName;
use crate::base::{
    Addresses, ClusterId, Epoch, Generation, Incarnation, Lsn, MemberKind, MemberName, NodeId,
    TimelineId,
};

/// Number of snapshots kept in the catalog.
pub const SNAPSHOTS_KEPT: usize = 20;
/// Number of most recent snapshot files that a member keeps. Each is as large as the compressed
/// database and is stored on the daemon's disk.
pub const FILES_KEPT: usize = 2;

/// A snapshot id: a random UUID, in lower case with hyphens.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct SnapshotId(String);

impl SnapshotId {
    /// Builds a version 4 UUID from random bits.
    pub fn from_random(bits: u128) -> SnapshotId {
        let bits = bits & !(0xf << 76) & !(0x3 << 62) | 0x4 << 76 | 0x2 << 62;
        let hex = format!("{bits:032x}");
        let parts = [
            &hex[..8],
            &hex[8..12],
            &hex[12..16],
            &hex[16..20],
            &hex[20..],
        ];
        SnapshotId(parts.join("-"))
    }

    /// The id as text.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl FromStr for SnapshotId {
    type Err = InvalidName;

    fn from_str(text: &str) -> Result<Self, InvalidName> {
        let lengths: Vec<usize> = text.split('-').map(str::len).collect();
        let is_hex = |c: char| c == '-' || c.is_ascii_digit() || ('a'..='f').contains(&c);
        if lengths == [8, 4, 4, 4, 12] && text.chars().all(is_hex) {
            return Ok(Self(text.to_owned()));
        }
        Err(InvalidName {
            text: text.to_owned(),
            what: "snapshot UUID",
            expected: "32 lower-case hexadecimal digits as 8-4-4-4-12",
        })
    }
}

impl TryFrom<String> for SnapshotId {
    type Error = InvalidName;

    fn try_from(text: String) -> Result<Self, InvalidName> {
        text.parse()
    }
}

impl From<SnapshotId> for String {
    fn from(id: SnapshotId) -> String {
        id.0
    }
}

impl fmt::Display for SnapshotId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&self.0)
    }
}

/// One member's state at the time of a snapshot.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct MemberPart {
    /// The member's Raft node id.
    pub node: NodeId,
    /// Database or witness.
    pub kind: MemberKind,
    /// The incarnation of its data directory, if it has one.
    pub incarnation: Option<Incarnation>,
    /// The name of its PostgreSQL state.
    pub postgres: String,
    /// The timeline of its WAL.
    pub timeline: Option<TimelineId>,
    /// The end of its WAL.
    pub lsn: Option<Lsn>,
    /// Its clusterd version.
    pub version: String,
    /// PostgreSQL's version number, such as 150020.
    pub server_version: Option<u32>,
    /// Its addresses.
    pub addresses: Addresses,
    /// The repository that it archived to, if any, without credentials.
    pub repository: Option<String>,
}

/// The file of a complete snapshot.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SnapshotFile {
    /// The file size.
    pub bytes: u64,
    /// The file's SHA-256, in lower-case hexadecimal.
    pub sha256: String,
    /// The timeline of the backup's WAL.
    pub timeline: TimelineId,
    /// The LSN at which replay starts.
    pub start: Lsn,
    /// The LSN at which the backup is consistent.
    pub end: Lsn,
    /// The PostgreSQL major version.
    pub major: u32,
}

/// The progress of a snapshot.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub enum Stage {
    /// The snapshot is being taken.
    Processing,
    /// The snapshot's file is complete.
    Completed(SnapshotFile),
    /// The snapshot was aborted.
    Failed {
        /// The error message.
        why: String,
    },
    /// The snapshot was complete, but its file no longer exists.
    Gone {
        /// Why the file is gone.
        why: String,
    },
}

/// The status of a snapshot or of one member's part. The names are part of the public API.
#[derive(Clone, Copy, Debug, PartialEq, Eq, strum::IntoStaticStr)]
#[strum(serialize_all = "snake_case")]
pub enum PartStatus {
    /// The snapshot is in progress.
    Processing,
    /// The member's part is included, and every member knows where the file is.
    Completed,
    /// The member's part is not included, or the file no longer exists.
    Missing,
    /// The snapshot was aborted.
    Failed,
}

impl PartStatus {
    /// The name used in the API.
    pub fn as_str(self) -> &'static str {
        self.into()
    }
}

/// One snapshot in the catalog.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Snapshot {
    /// The actor and the reason.
    pub by: String,
    /// The start time, in Unix milliseconds on the proposer's clock. Display only.
    pub at_unix_ms: u64,
    /// The log index at which the snapshot began. It orders snapshots.
    pub index: u64,
    /// The member that is backed up and keeps the file.
    #[serde(rename = "taker")]
    pub backup_member: MemberName,
    /// The latest epoch at the start. The snapshot is invalid if a new epoch begins before it
    /// completes.
    pub epoch: Epoch,
    /// The public keys that the file is encrypted for. Empty if it is not encrypted.
    pub recipients: Vec<String>,
    /// The cluster's members at the start.
    pub asked: BTreeSet<MemberName>,
    /// The parts that the members contributed.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub parts: BTreeMap<MemberName, MemberPart>,
    /// The snapshot's progress.
    pub stage: Stage,
}

/// The reason given when a member's part is missing from a snapshot.
pub const MEMBER_UNREACHABLE: &str = "the member was unreachable while the snapshot was taken";

impl Snapshot {
    /// Whether the snapshot is in progress.
    pub fn is_open(&self) -> bool {
        self.stage == Stage::Processing
    }

    /// The file, when there is one.
    pub fn file(&self) -> Option<&SnapshotFile> {
        match &self.stage {
            Stage::Completed(file) => Some(file),
            Stage::Processing | Stage::Failed { .. } | Stage::Gone { .. } => None,
        }
    }

    /// The status of the whole snapshot, with the reason.
    pub fn status(&self) -> (PartStatus, Option<&str>) {
        match &self.stage {
            Stage::Processing => (PartStatus::Processing, None),
            Stage::Completed(_) => (PartStatus::Completed, None),
            Stage::Failed { why } => (PartStatus::Failed, Some(why)),
            Stage::Gone { why } => (PartStatus::Missing, Some(why)),
        }
    }

    /// The status of one member's part, with the reason.
    pub fn status_of(&self, member: &MemberName) -> (PartStatus, Option<&str>) {
        if !self.asked.contains(member) {
            return (
                PartStatus::Missing,
                Some("the member joined after the snapshot began"),
            );
        }
        match &self.stage {
            Stage::Completed(_) if !self.parts.contains_key(member) => {
                (PartStatus::Missing, Some(MEMBER_UNREACHABLE))
            }
            Stage::Processing | Stage::Completed(_) | Stage::Failed { .. } | Stage::Gone { .. } => {
                self.status()
            }
        }
    }
}

/// The snapshot that a cluster was restored from. The new cluster inherits none of the source
/// cluster's leases, epochs or members.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Origin {
    /// The snapshot id.
    pub snapshot: SnapshotId,
    /// The source cluster.
    pub cluster: ClusterId,
    /// That cluster's generation.
    pub generation: Generation,
    /// That cluster's epoch at the time of the snapshot.
    pub epoch: Epoch,
    /// The timeline on which the snapshot is consistent.
    pub timeline: TimelineId,
    /// The LSN at which the snapshot is consistent.
    pub end: Lsn,
    /// The source cluster's repositories, which this cluster must never write to.
    pub repositories: BTreeSet<String>,
}

/// The file that records a restored data directory's origin until it is in the cluster state.
pub const RESTORED_NOTE: &str = "clusterd-restored.json";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn uuid_round_trips_and_malformed_input_is_rejected() {
        for bits in [0, u128::MAX, 0x0123_4567_89ab_cdef_0123_4567_89ab_cdef] {
            let id = SnapshotId::from_random(bits);
            assert_eq!(id.as_str().parse::<SnapshotId>(), Ok(id.clone()));
            assert_eq!(&id.as_str()[14..15], "4", "{id}");
            assert!("89ab".contains(&id.as_str()[19..20]), "{id}");
        }
        for bad in [
            "",
            "..",
            "0123",
            "0123456g-0123-0123-0123-0123456789ab",
            "../../../../etc/passwd",
        ] {
            assert!(bad.parse::<SnapshotId>().is_err(), "{bad}");
        }
    }
}
