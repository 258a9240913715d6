//! Commits that bypassed synchronous replication, as last recorded in the history.

use serde::{Deserialize, Serialize};

use crate::base::MemberName;

/// The bypasses that one daemon process on the primary has reported so far.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SyncBypass {
    /// The primary.
    pub member: MemberName,
    /// Identifies the daemon process. The counters restart with each process.
    pub daemon_start: String,
    /// Settings that lower `synchronous_commit` below what the mode guarantees, one per entry.
    pub overrides: Vec<String>,
    /// Number of commits whose wait for a synchronous standby was cancelled.
    pub cancelled_waits: u64,
    /// Number of terminated connections that acknowledged commits but belonged to no member.
    pub strangers_ended: u64,
    /// When this was reported, in Unix milliseconds on the leader's clock.
    pub at_unix_ms: u64,
}
