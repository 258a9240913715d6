//! Refuses an operation that needs a member which is down.

use std::time::Duration;

use cluster_core::decide::leader::absent::Absent;
use cluster_core::model::cluster::view::ClusterView;

use super::OpError;
use super::handle::ClusterHandle;
use crate::status::model::LocalStatus;

/// The time for a report to arrive after an election, or after the start of a daemon.
pub(super) const REPORT_GRACE: Duration = Duration::from_secs(2);

/// The members that the Raft leader last saw as down. Without a quorum this member cannot tell, and
/// its proposal fails in a way that sends the client to another one.
pub(super) fn members(status: &LocalStatus) -> Absent {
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
pub(super) async fn check(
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
