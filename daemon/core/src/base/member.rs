//! A member's replicated record, and its seal.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::epoch::Epoch;
use super::ids::{Incarnation, MemberName, NodeId};
use super::wal::lsn::Lsn;
use super::wal::timeline::TimelineId;

/// Whether a member runs PostgreSQL.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum MemberKind {
    /// Votes and keeps a copy of the data.
    Database,
    /// Only votes, and is never in a sync quorum.
    Witness,
}

/// A member's addresses, each as `host:port`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Addresses {
    /// gRPC: Raft, peers, admin, discovery.
    pub peer: String,
    /// HTTP: health checks and metrics.
    pub http: String,
    /// PostgreSQL, as clients and standbys reach it. Empty for a witness.
    pub postgres: String,
    /// The connection pooler that clients should use. Empty if there is none.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub proxy: String,
}

/// A member's tags, as set in its config file.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Tags {
    /// The member is never promoted.
    pub nofailover: bool,
    /// Among equal candidates, the highest priority is promoted. 0 means `nofailover`. Default: 1.
    pub failover_priority: Option<u32>,
    /// The member returns 503 on the replica health check paths.
    pub noloadbalance: bool,
    /// The member is a preferred clone source.
    pub clonefrom: bool,
    /// The member is never a synchronous standby.
    pub nosync: bool,
    /// Standbys with a lower priority join the sync quorum only if there are too few with a higher
    /// one. 0 means `nosync`. Default: 1.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sync_priority: Option<u32>,
    /// All other tags: those for `tag_*` filters and display, and `replicatefrom` (see `cascade`).
    pub custom: BTreeMap<String, String>,
}

impl Tags {
    /// The effective failover priority; 0 means never.
    pub fn priority(&self) -> u32 {
        if self.nofailover {
            0
        } else {
            self.failover_priority.unwrap_or(1)
        }
    }
}

impl Tags {
    /// The effective priority as a sync standby; 0 means never.
    pub fn sync_priority(&self) -> u32 {
        if self.nosync {
            0
        } else {
            self.sync_priority.unwrap_or(1)
        }
    }
}

/// One member of the cluster. Replicated; changed by commands only.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Member {
    /// The Raft node id. A replaced member gets a new one.
    pub node: NodeId,
    /// Database or witness.
    pub kind: MemberKind,
    /// The member's addresses. HTTP and PostgreSQL are empty until it first announces itself.
    pub addresses: Addresses,
    /// The last announced tags.
    pub tags: Tags,
    /// The last announced incarnation of its data directory.
    pub incarnation: Option<Incarnation>,
    /// The node id assigned by `members replace`, until it becomes a voter. `node` remains the
    /// voter until the swap completes.
    #[serde(default)]
    pub joining: Option<NodeId>,
}

/// A member's seal: its guarantee to accept no more WAL from older epochs, with its end of WAL.
/// Valid only for this target epoch and incarnation.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SealReport {
    /// The sealed member.
    pub member: MemberName,
    /// The incarnation of its data directory.
    pub incarnation: Incarnation,
    /// The next epoch whose WAL it will acknowledge. Its persisted `min_epoch` is at least this.
    pub target: Epoch,
    /// The last timeline in its WAL.
    pub timeline: TimelineId,
    /// The verified end of its WAL.
    pub end: Lsn,
    /// Whether PostgreSQL is running in recovery at the end of WAL. If `false`, it is stopped and
    /// the end was read from disk.
    pub is_running: bool,
}

/// The latest result of a durable write probe.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Probe {
    /// Milliseconds since the last success.
    pub last_ok_age_ms: u64,
    /// The duration of that success, in milliseconds.
    pub took_ms: u64,
    /// Whether the current attempt has exceeded its time limit.
    pub is_stuck: bool,
    /// Whether the last attempt failed with an error (EIO, no space).
    pub has_failed: bool,
    /// Milliseconds since other writes were seen to complete, if that was after the last success.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub progress_age_ms: Option<u64>,
}
