//! Tells a server's own fault from a stall that stopping it would not end.

use std::time::Duration;

use crate::base::PostgresStatus;
use crate::cluster::report::MemberReport;
use crate::cluster::view::MemberView;

/// A stall that lasts this long is a hang, whichever members share it.
const LONGEST_STALL: Duration = Duration::from_secs(300);

/// Whether the primary is out of touch with the Raft leader, or every other server is stalled.
pub(crate) fn is_disturbed(view: &MemberView) -> bool {
    let is_out_of_touch =
        view.set.armed.is_some() && view.now.since(view.holder.renewed_at) > view.times.lease / 2;
    let others = view
        .state
        .databases()
        .filter_map(|(name, _)| view.recent(name));
    is_out_of_touch || others.filter_map(is_stalled).min() == Some(true)
}

/// `None` for a server that does not run.
fn is_stalled(report: &MemberReport) -> Option<bool> {
    let volumes = [
        report.health.failover.data_volume,
        report.health.failover.wal_volume,
    ];
    match report.postgres {
        PostgresStatus::Unresponsive { .. } => Some(true),
        PostgresStatus::Primary(_) | PostgresStatus::Standby(_) => Some(
            volumes
                .iter()
                .flatten()
                .any(|it| it.is_stuck && !it.has_failed),
        ),
        _ => None,
    }
}

/// The part of a silence of `for_ms` that counts against this server. It starts again after a common
/// stall, because the servers never recover at the same instant.
pub(crate) fn own_part(view: &MemberView, for_ms: u64) -> Duration {
    match Duration::from_millis(for_ms) {
        lasted if lasted < LONGEST_STALL => lasted.min(view.undisturbed_for),
        lasted => lasted,
    }
}
