//! Sends this member's reports to the leader.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use cluster_core::base::lease::BootTime;
use cluster_core::{MemberName, MemberReport, PostgresStatus, ReceivedReport};
use tokio::sync::watch;

use super::Backend;
use crate::fencing::host_clock::now;
use crate::peer::messages::MergedView;
use crate::reconcile::loop_status::LoopStatus;

/// Sends a report immediately if it has changed significantly or a site is changing its role,
/// otherwise at most five times a second, and publishes the merged view that the leader returns.
pub struct Reporter {
    /// Connection to the leader.
    pub backend: Arc<Backend>,
    /// The member loop's reports.
    pub own: watch::Receiver<Option<MemberReport>>,
    /// When the member loop last ran. Nothing is sent while it is stalled.
    pub loop_status: watch::Receiver<LoopStatus>,
    /// The member loop counts as stalled when it has not run for this long.
    pub stalled_after: Duration,
    /// Receives the merged reports.
    pub merged: watch::Sender<Arc<BTreeMap<MemberName, ReceivedReport>>>,
    /// Receives the complete merged view.
    pub view: watch::Sender<Option<Arc<MergedView>>>,
    /// Set once, when this member has applied everything that the leader had at first contact.
    pub is_current: watch::Sender<bool>,
    /// The least timeout for one report, and the interval at which the latest report is repeated.
    pub limit: Duration,
    /// Whether a service manager restarts this daemon after a crash.
    pub is_supervised: bool,
}

/// Minimum interval between unchanged reports; slightly below the member loop's idle interval.
const REPORT_INTERVAL: Duration = Duration::from_millis(190);

impl Reporter {
    /// Runs until `shutdown`.
    pub async fn run(
        mut self,
        mut shutdown: watch::Receiver<bool>,
        restarting: watch::Receiver<bool>,
    ) {
        // Dropped once a report has told the leader of the restart.
        let mut restarting = Some(restarting);
        let mut sent: Option<MemberReport> = None;
        // The earliest time for an unchanged report, and the time at which the latest report is
        // repeated.
        let mut due = tokio::time::Instant::now();
        let mut repeat_at = due;
        // The log index that must be applied before this member's cluster state is current.
        let mut needed: Option<u64> = None;
        loop {
            tokio::select! {
                _ = shutdown.wait_for(|stop| *stop) => return,
                changed = self.own.changed() => if changed.is_err() { return },
                Some(()) = async { restarting.as_mut()?.changed().await.ok() } => sent = None,
                () = tokio::time::sleep_until(repeat_at) => {}
            }
            let _awaited = restarting.take_if(|it| *it.borrow() && sent.is_none());
            let Some(mut report) = self.own.borrow_and_update().clone() else {
                repeat_at = tokio::time::Instant::now() + self.limit;
                continue;
            };
            report.health.failover.callers = self.backend.store.callers();
            report.health.failover.refused_by = self.backend.store.refused_by();
            let runs_primary = report.lease_left_ms.is_some() && !report.set_is_empty;
            report.health.failover.is_supervised = self.is_supervised && runs_primary;
            report.health.failover.is_restarting |= restarting.is_none() && runs_primary;
            let has_changed = sent.as_ref().is_none_or(|before| {
                cluster_core::cluster::pacing::is_significant_change(before, &report)
            });
            let (asked_at, now) = (now(), tokio::time::Instant::now());
            if !has_changed && now < due && !self.backend.is_any_site_changing_role() {
                repeat_at = due;
                continue;
            }
            (due, repeat_at) = (now + REPORT_INTERVAL, now + self.limit);
            if self.is_loop_stalled() {
                self.backend.store.set_reporting(false);
                continue;
            }
            let answer = self.backend.submit_report(report.clone(), self.limit).await;
            let Some(view) = answer else {
                // Retry soon: a new leader may have been elected.
                sent = None;
                due = tokio::time::Instant::now() + REPORT_INTERVAL / 2;
                repeat_at = due;
                continue;
            };
            sent = Some(report);
            let needed = *needed.get_or_insert(view.applied_index);
            if !*self.is_current.borrow() && self.backend.store.state().index >= needed {
                self.is_current.send_replace(true);
            }
            self.record_open_primary(&view, asked_at);
            if view.asked_to_lead.as_ref() == Some(&self.backend.me) {
                let store = self.backend.store.clone();
                tokio::spawn(async move {
                    if store.elect().await {
                        tracing::info!(
                            "starting a Raft election, because the leader has asked for it"
                        );
                    }
                });
            }
            self.merged.send_replace(Arc::new(view.reports.clone()));
            self.view.send_replace(Some(Arc::new(view)));
        }
    }

    /// Records when the primary was last known to accept writes. A granted epoch alone is no
    /// evidence: the log may be days old.
    fn record_open_primary(&self, view: &MergedView, asked_at: BootTime) {
        let applied = self.backend.store.state();
        let epoch = applied.state.granted().filter(|epoch| epoch.is_activated);
        let Some(seen) = epoch.and_then(|epoch| view.reports.get(&epoch.holder)) else {
            return;
        };
        let lease_left = Duration::from_millis(seen.report.lease_left_ms.unwrap_or(0));
        if applied.index >= view.applied_index
            && seen.age < lease_left
            && matches!(&seen.report.postgres, PostgresStatus::Primary(primary) if primary.is_open)
        {
            // A primary whose storage has failed still answers queries until it steps down.
            let commit = seen.report.health.failover.commit;
            let failing = commit.filter(|probe| probe.is_stuck || probe.has_failed);
            let failing_for =
                Duration::from_millis(failing.map_or(0, |probe| probe.last_ok_age_ms));
            let at = asked_at.before(seen.age.saturating_add(failing_for));
            self.backend.primary_seen_at.send_replace(Some(at));
        }
    }

    /// A stalled loop's old report must not be sent, because the leader would treat it as fresh.
    fn is_loop_stalled(&self) -> bool {
        let looked_at = self.loop_status.borrow().ran_at;
        looked_at.is_some_and(|at| now().since(at) > self.stalled_after)
    }
}
