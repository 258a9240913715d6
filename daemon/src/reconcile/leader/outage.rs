//! Measures the outage of a failover, including its detection, and adds it to the history.
//!
//! The measurement uses one member's monotonic clock. No decision depends on it.

use std::time::Duration;

use cluster_core::change::Command;
use cluster_core::model::cluster::history::is_requested;
use cluster_core::model::cluster::lease::BootTime;
use cluster_core::model::replication::standby_cluster::DEMOTED;
use cluster_core::model::{ClusterState, Epoch};
use cluster_host::clock::millis;

use crate::reconcile::backend::Backend;

/// The outage in progress, and the latest one until it is recorded.
#[derive(Debug, Default)]
pub(super) struct OutageTimer {
    /// When the lost primary was last known to accept writes.
    began: Option<BootTime>,
    /// The epoch that was revoked for lack of synchronous standbys, and since when it lacked them.
    blocked: Option<(Epoch, BootTime)>,
    unrecorded: Option<(Epoch, Duration)>,
}

impl OutageTimer {
    /// Notes that commits have been waiting on the primary of `epoch`, which still looks healthy.
    pub(super) fn commits_blocked(&mut self, epoch: Epoch, since: BootTime) {
        self.blocked = Some((epoch, since));
    }

    /// `primary_seen_at` is when this daemon last saw a primary accept writes.
    pub(super) fn update(
        &mut self,
        state: &ClusterState,
        primary_seen_at: Option<BootTime>,
        now: BootTime,
    ) {
        let Some(latest) = &state.reign else {
            return;
        };
        let cause = latest.ended_because.as_deref().unwrap_or(&latest.reason);
        let is_planned = (is_requested(cause) && cause != "failover")
            || matches!(cause, DEMOTED | "promote-cluster");
        if is_planned || state.is_site_promotion() {
            self.began = None;
        } else if state.activated_quorum().is_none() {
            let blocked = self.blocked.filter(|(epoch, _)| *epoch == latest.epoch);
            let times = [self.began, primary_seen_at, blocked.map(|(_, since)| since)];
            self.began = times.into_iter().flatten().min();
        } else if let Some(began) = self.began.take() {
            self.unrecorded = Some((latest.epoch, now.since(began)));
        }
    }

    /// Proposes the latest measurement. That is refused until every member supports it, so the
    /// caller repeats the call.
    pub(super) async fn record(&mut self, backend: &Backend) {
        let Some((epoch, outage)) = self.unrecorded else {
            return;
        };
        let outage_ms = millis(outage);
        let command = Command::RecordOutage { epoch, outage_ms };
        match backend.propose_here(command).await {
            Ok(()) => self.unrecorded = None,
            Err(error) => tracing::trace!(%error, "could not record the outage; will retry"),
        }
    }
}
