//! What a member reports about its ability to be or to become the primary.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::base::MemberName;
use crate::base::collations::Collations;
use crate::base::member::Probe;
use crate::base::volumes::MissingVolume;

/// This part of a member's [`Health`](crate::Health).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FailoverHealth {
    /// Write + fdatasync on the data volume.
    pub data_volume: Option<Probe>,
    /// Write + fdatasync on the WAL volume.
    pub wal_volume: Option<Probe>,
    /// A local commit (primary only).
    pub commit: Option<Probe>,
    /// Free bytes on the data volume.
    pub free_bytes: Option<u64>,
    /// Set while its data is incomplete.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub missing_volume: Option<Box<MissingVolume>>,
    /// The host's collation versions, or `None` if they are not known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub collations: Option<Collations>,
    /// The members that have just called this one. A member without a Raft leader calls all others.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub callers: BTreeSet<MemberName>,
    /// The members whose host has recently refused a connection from this one.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub refused_by: BTreeSet<MemberName>,
    /// On a primary: a service manager restarts its daemon after a crash.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_supervised: bool,
    /// On a primary: its daemon is about to restart, or has not renewed the lease since.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_restarting: bool,
    /// Whether it fetches archived WAL as the target of a forced failover.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub reads_archive: bool,
    /// The longest Raft election with the timers this daemon runs with, in milliseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub raft_election_ms: Option<u64>,
}
