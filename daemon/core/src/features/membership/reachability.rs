//! Which members are shown to operators as reachable. No decision depends on it.

use std::time::Duration;

use crate::base::MemberName;
use crate::cluster::report::MemberReport;
use crate::cluster::state::ClusterState;
use crate::cluster::view::ClusterView;

/// Whether a member whose latest report has this age is shown as reachable. The limit is one lease.
///
/// A failover counts from the last renewal, which can be older than the last report. A former
/// primary's limit is therefore the end of the lease that it reported, which precedes the failover.
pub fn is_reachable(
    state: &ClusterState,
    lease: Duration,
    report: &MemberReport,
    age: Duration,
) -> bool {
    let is_holder = state.granted().is_some_and(|it| it.holder == report.member);
    let reported = report.lease_left_ms.filter(|_| !is_holder);
    // However little was left, the next report needs time to arrive.
    age <= reported.map_or(lease, |left| {
        Duration::from_millis(left).clamp(lease / 2, lease)
    })
}

/// The member's report, if the member is reachable.
pub(crate) fn reachable<'a>(view: &ClusterView<'a>, name: &MemberName) -> Option<&'a MemberReport> {
    let seen = view.reports.get(name)?;
    is_reachable(view.state, view.times.lease, &seen.report, seen.age).then_some(&seen.report)
}
