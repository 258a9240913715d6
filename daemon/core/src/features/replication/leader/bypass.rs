//! Leader rule: records commits that bypassed synchronous replication in the history, so that a
//! later data loss can be explained.

use std::time::Duration;

use crate::cluster::command::Command;
use crate::cluster::reason::Reason;
use crate::cluster::verdict::{Verdict, propose};
use crate::cluster::view::ClusterView;
use crate::features::replication::state::sync_bypass::SyncBypass;

/// Minimum interval between records, so that a client that cancels every wait cannot flood the
/// history.
pub const MIN_RECORD_INTERVAL: Duration = Duration::from_secs(60);

/// Records the primary's bypass counters when they have changed.
pub fn record(view: &ClusterView) -> Verdict {
    let (Some(epoch_state), Some(now)) = (view.state.followable(), view.wall_unix_ms) else {
        return Verdict::Pass;
    };
    let Some(report) = view.fresh(&epoch_state.holder) else {
        return Verdict::Pass;
    };
    if !report.health.replication.commits_watched {
        return Verdict::Pass;
    }
    let current = SyncBypass::of(
        &epoch_state.holder,
        &report.daemon_start,
        &report.health,
        now,
    );
    let has_changed = match &view.state.bypass {
        None => !current.is_empty(),
        Some(recorded) => {
            let interval_ms = u64::try_from(MIN_RECORD_INTERVAL.as_millis()).unwrap_or(u64::MAX);
            // A record from the future is not recent: a clock that was set back must not suppress
            // new ones.
            let is_recent = (recorded.at_unix_ms..recorded.at_unix_ms.saturating_add(interval_ms))
                .contains(&now);
            let both_empty = current.is_empty() && recorded.is_empty();
            !is_recent && !both_empty && !current.eq_ignoring_time(recorded)
        }
    };
    if has_changed {
        propose(
            Command::ReportBypass(Box::new(current)),
            Reason::CommitsBypassed(epoch_state.holder.clone()),
        )
    } else {
        Verdict::Pass
    }
}
