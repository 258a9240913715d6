//! Logs and counts each change of primary. Measures the outage of an unplanned one, including its
//! detection, and adds it to the history.
//!
//! The measurement uses one member's monotonic clock. No decision depends on it.

use std::time::Duration;

use cluster_core::base::lease::BootTime;
use cluster_core::{ClusterState, Command, Epoch, PrimaryChange, Progress};
use cluster_host::clock::millis;

use crate::reconcile::backend::Backend;

/// The outage in progress, and the latest one until it is recorded.
#[derive(Debug, Default)]
pub(crate) struct OutageTimer {
    /// The log index of the latest event that was read.
    read: Option<u64>,
    /// Whether a change of primary was in progress at that event.
    is_changing: bool,
    /// When the lost primary was last known to accept writes.
    began: Option<BootTime>,
    /// The epoch that was revoked for lack of synchronous standbys, and since when it lacked them.
    blocked: Option<(Epoch, BootTime)>,
    unrecorded: Option<(Epoch, Duration)>,
}

impl OutageTimer {
    /// Notes that commits have been waiting on the primary of `epoch`, which still looks healthy.
    pub(crate) fn commits_blocked(&mut self, epoch: Epoch, since: BootTime) {
        self.blocked = Some((epoch, since));
    }

    /// Follows the latest change of primary.
    pub(crate) fn update(&mut self, state: &ClusterState, backend: &Backend, now: BootTime) {
        let newest = state.history.last().map(|entry| entry.index);
        if std::mem::replace(&mut self.read, newest) == newest {
            return;
        }
        let Some(change) = state.primary_changes().pop() else {
            return;
        };
        let was_changing = std::mem::replace(
            &mut self.is_changing,
            change.progress == Progress::InProgress,
        );
        if self.is_changing {
            if !was_changing {
                tracing::info!(reason = %change.cause, "{} started", change.kind);
            }
            let blocked = self.blocked.filter(|(epoch, _)| *epoch == state.epoch());
            let seen_at = *backend.primary_seen_at.borrow();
            let times = [self.began, seen_at, blocked.map(|(_, since)| since)];
            self.began = times.into_iter().flatten().min();
        } else if was_changing {
            self.finish(&change, backend, now);
            // The label is the reason of the last grant, which differs from the cause after a failed promotion.
            if let (Some(_), Some(epoch)) = (change.activation, &state.latest_epoch) {
                let mut status = backend.lock_leader_status();
                *status
                    .failovers
                    .entry(epoch.reason.to_string())
                    .or_default() += 1;
            }
        }
    }

    fn finish(&mut self, change: &PrimaryChange, backend: &Backend, now: BootTime) {
        let began = self.began.take().filter(|_| change.kind.is_unplanned());
        let Some(activation) = change.activation else {
            return;
        };
        // The next outage cannot begin earlier, even if this primary fails before it reports.
        backend.primary_seen_at.send_replace(Some(now));
        let measured = began.map(|began| now.since(began));
        if let Some(outage) = measured {
            self.unrecorded = Some((activation.epoch, outage));
        }
        let outage = measured.or(change.outage.ms().map(Duration::from_millis));
        tracing::info!(
            primary = change.to.as_ref().map(|to| to.as_str()),
            took_ms = outage.map(millis),
            reason = %change.cause,
            "{} completed",
            change.kind
        );
    }

    /// Proposes the latest measurement. That is refused until every member supports it, so the
    /// caller repeats the call.
    pub(crate) async fn record(&mut self, backend: &Backend) {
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
