//! Commits that bypassed synchronous replication, as last recorded in the history.

use serde::{Deserialize, Serialize};

use crate::model::MemberName;
use crate::model::cluster::member::Health;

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

impl SyncBypass {
    /// Extracts the bypasses from a health report made at `at_unix_ms`.
    pub fn of(
        member: &MemberName,
        daemon_start: &str,
        health: &Health,
        at_unix_ms: u64,
    ) -> SyncBypass {
        SyncBypass {
            member: member.clone(),
            daemon_start: daemon_start.to_owned(),
            overrides: health.commit_overrides.clone(),
            cancelled_waits: health.cancelled_waits,
            strangers_ended: health.strangers_ended,
            at_unix_ms,
        }
    }

    /// Whether there is no bypass to report.
    pub fn is_empty(&self) -> bool {
        self.overrides.is_empty() && self.cancelled_waits == 0 && self.strangers_ended == 0
    }

    /// Whether both are equal apart from the report time.
    pub fn eq_ignoring_time(&self, other: &SyncBypass) -> bool {
        let untimed = |bypass: &SyncBypass| SyncBypass {
            at_unix_ms: 0,
            ..bypass.clone()
        };
        untimed(self) == untimed(other)
    }
}
