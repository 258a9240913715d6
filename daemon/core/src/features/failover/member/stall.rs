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
    is_out_of_touch || view.others().filter_map(is_stalled).min() == Some(true)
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

/// The part of that in which the server was not computing either. The clients of a busy server would
/// bring their work to its successor.
pub(crate) fn idle_part(view: &MemberView, for_ms: u64) -> Duration {
    let computed = view.health.failover.computed_age_ms;
    let computed = computed.filter(|_| Duration::from_millis(for_ms) < LONGEST_STALL);
    own_part(view, for_ms).min(computed.map_or(Duration::MAX, Duration::from_millis))
}
