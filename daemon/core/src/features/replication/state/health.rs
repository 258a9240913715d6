//! What a member reports about commits and standbys, if it is the primary.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::base::MemberName;

/// This part of a member's [`Health`](crate::Health).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicationHealth {
    /// Whether commits on this primary were checked, so that the next three fields are meaningful.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub commits_watched: bool,
    /// Settings that lower `synchronous_commit` on this primary below what the mode guarantees, one
    /// per entry.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub commit_overrides: Vec<String>,
    /// Number of commits on this primary whose wait for a synchronous standby was cancelled, since
    /// the daemon started.
    #[serde(default)]
    pub cancelled_waits: u64,
    /// The server log cannot be searched, so `cancelled_waits` is incomplete.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub cancelled_waits_unknown: bool,
    /// Number of terminated connections that acknowledged commits on this primary but belonged to
    /// no member, since the daemon started.
    #[serde(default)]
    pub strangers_ended: u64,
    /// On a primary: for each late standby, the milliseconds since its flush position advanced.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub standby_progress_ms: BTreeMap<MemberName, u64>,
    /// On a primary: the stalled standbys whose replication connection shows no network fault.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub intact_links: BTreeSet<MemberName>,
}
