//! Refuses an operation that needs a member which is down.

use std::time::Duration;

use cluster_core::base::lease::BootTime;
use cluster_core::features::membership::absent::Absent;
use cluster_core::{ClusterView, MemberName};

use crate::api::error::OpError;
use crate::api::handle::ClusterHandle;
use crate::reconcile::local_status::LocalStatus;

/// The time for a report to arrive after an election, or after the start of a daemon.
pub(crate) const REPORT_GRACE: Duration = Duration::from_secs(2);

/// The members that the Raft leader last saw as down. Without a quorum this member cannot tell, and
/// its proposal fails in a way that sends the client to another one.
pub(crate) fn members(status: &LocalStatus) -> Absent {
    status.with_view(status.merged_at, |view| {
        let down = Absent::now(view);
        if down.leaves_quorum(view, None) {
            down
        } else {
            Absent::default()
        }
    })
}

/// Fails if members are down and `obstacle` objects for all of [`REPORT_GRACE`].
pub(crate) async fn check(
    cluster: &ClusterHandle,
    obstacle: impl Fn(&ClusterView, &Absent) -> Option<String>,
) -> Result<(), OpError> {
    let (mut updates, mut refusal) = (cluster.subscribe(), None);
    let cleared = updates.wait_for(|status| {
        let down = members(status);
        refusal = if down.is_empty() {
            None
        } else {
            status.with_view(status.merged_at, |view| obstacle(view, &down))
        };
        refusal.is_none()
    });
    let _ = tokio::time::timeout(REPORT_GRACE, cleared).await;
    refusal.map_or(Ok(()), |why| Err(OpError::Refused(why)))
}

/// Whether a report from after `since` arrives within a lease. The last report of a member that has
/// just stopped is still fresh.
pub(super) async fn reports_again(
    cluster: &ClusterHandle,
    name: &MemberName,
    since: BootTime,
) -> bool {
    let (mut updates, lease) = (cluster.subscribe(), cluster.local_status().times.lease);
    let reported = updates.wait_for(|status| {
        let seen = status.reports.get(name);
        status.me == *name || seen.is_some_and(|seen| seen.age < status.merged_at.since(since))
    });
    let has_reported = tokio::time::timeout(lease, reported).await.is_ok();
    // Without news from the leader, the silence proves nothing.
    has_reported || cluster.local_status().merged_at.since(since) < lease / 2
}
