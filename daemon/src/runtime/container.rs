//! Leaves the cluster before the daemon's exit ends its container.
//!
//! Containers are often stopped all at once. The primary then has no successor, and needs the other
//! members' votes for its lease until it has written its shutdown checkpoint.

use std::sync::Arc;
use std::time::Duration;

use cluster_core::{MemberName, MemberReport};
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until, timeout};

use crate::features::membership::local_control::LocalControl;
use crate::reconcile::local_status::LocalStatus;

const SWITCHOVER_LIMIT: Duration = Duration::from_secs(30);
/// How long a member whose own server has stopped keeps voting for a primary that is stopping.
const VOTE_LIMIT: Duration = Duration::from_secs(20);
/// For a member loop to notice that it is leaving.
const REPORT_DELAY: Duration = Duration::from_millis(500);

/// What leaving needs.
pub(super) struct Departure {
    pub(super) local: Arc<dyn LocalControl>,
    pub(super) status: watch::Receiver<Arc<LocalStatus>>,
    pub(super) leaving: watch::Sender<bool>,
}

impl Departure {
    /// Hands over if another member stays, and shuts PostgreSQL down.
    pub(super) async fn run(mut self) {
        let (began, first) = (Instant::now(), Arc::clone(&self.status.borrow()));
        // The time in which one member's report reaches the others.
        let notice = REPORT_DELAY + first.times.renew;
        let was_primary = primary(&first) == Some(&first.me);
        if was_primary {
            let alone = self.status.wait_for(|it| !has_successor(it));
            if timeout(notice, alone).await.is_ok() {
                self.leaving.send_replace(true);
            }
        }
        match self.local.leave("container stop", SWITCHOVER_LIMIT).await {
            Ok(outcome) => tracing::info!(outcome, "the container is stopping"),
            Err(error) => tracing::warn!(%error, "could not leave before the container stops"),
        }
        if was_primary {
            // The release of the epoch spares the others the wait for the lease.
            let released = self.status.wait_for(|it| primary(it) != Some(&it.me));
            let _ = timeout(notice, released).await;
        } else if primary(&first).is_some() {
            sleep_until(began + notice * 2).await;
        }
        let _ = timeout(VOTE_LIMIT, self.status.wait_for(|it| !needs_vote(it))).await;
    }
}

fn primary(status: &LocalStatus) -> Option<&MemberName> {
    status.state.granted().map(|epoch| &epoch.holder)
}

/// The report of another member, unless that has been silent for a lease.
fn report_of<'a>(status: &'a LocalStatus, name: &MemberName) -> Option<&'a MemberReport> {
    let seen = status.reports.get(name).filter(|_| *name != status.me)?;
    let age = seen.age + status.refreshed_at.since(status.merged_at);
    (age <= status.times.lease).then_some(&*seen.report)
}

fn has_successor(status: &LocalStatus) -> bool {
    let mut members = status.state.databases();
    members
        .any(|(name, _)| report_of(status, name).is_some_and(|it| !it.health.membership.is_leaving))
}

/// Whether another member is stopping as the primary, or handing over.
fn needs_vote(status: &LocalStatus) -> bool {
    let is_moving = status.state.moving_request().is_some();
    match primary(status) {
        Some(name) => {
            report_of(status, name).is_some_and(|it| it.health.membership.is_leaving || is_moving)
        }
        None => is_moving && has_successor(status),
    }
}
