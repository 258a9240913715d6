//! Derives the commits that bypassed synchronous replication from the report of a primary.

use super::state::sync_bypass::SyncBypass;
use crate::base::MemberName;
use crate::cluster::report::Health;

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
            overrides: health.replication.commit_overrides.clone(),
            cancelled_waits: health.replication.cancelled_waits,
            strangers_ended: health.replication.strangers_ended,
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
