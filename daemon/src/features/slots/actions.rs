//! Makes a new primary's logical slots ready for their consumers, before it admits clients.

use std::time::Duration;

use cluster_core::features::slots::member::handover;
use cluster_core::features::slots::state::{ObservedSlot, SlotRecords};
use cluster_core::{ClusterState, Epoch, Lsn};
use tokio::time::timeout;

use super::records;
use crate::reconcile::actions::ActionExecutor;

/// How long clients wait while the copies advance. A consumer may then receive some changes again.
const ADVANCE_LIMIT: Duration = Duration::from_secs(2);

impl ActionExecutor {
    /// Applies what the last primary reported about its slots. No failure here prevents the promotion.
    pub(crate) async fn take_over_slots(&self, epoch: Epoch, fork: Lsn, state: &ClusterState) {
        if !self.postgres.config().has_logical_wal() {
            return;
        }
        if let Err(error) = Box::pin(self.try_take_over_slots(epoch, fork, state)).await {
            tracing::warn!(%error, "could not bring the logical slots up to date after the promotion");
        }
    }

    /// The slots that follow the primary, unlike one that a consumer has created on this standby.
    pub(crate) fn known_slots(&self, state: &ClusterState) -> SlotRecords {
        let stored = records::read(&records::path(&self.postgres));
        stored.unwrap_or_else(|_| records::assume_created(state))
    }

    async fn try_take_over_slots(
        &self,
        epoch: Epoch,
        fork: Lsn,
        state: &ClusterState,
    ) -> Result<(), cluster_postgres::Error> {
        let mut entries = state.ledger.entries.iter();
        let last = entries.rfind(|entry| entry.epoch < epoch && entry.fork.is_some());
        let Some(last) = last.filter(|last| last.member != self.me) else {
            return Ok(());
        };
        let report = self.merged.borrow().get(&last.member).cloned();
        let report = report.as_ref().map(|seen| &*seen.report);
        let report = report.filter(|it| it.health.slots.status.is_listed_in(last.epoch));
        let slots = self.postgres.slots();
        let found = slots.list().await?;
        if let Some(lost) = handover::end_of_lost_wal(&found, report, fork) {
            let control = self.postgres.control().read().await?;
            slots
                .skip_wal(fork, lost, control.wal_segment_bytes)
                .await?;
        }
        let Some(health) = report.map(|report| &report.health) else {
            return Ok(());
        };
        let known = self.known_slots(state);
        let is_followed = |slot: &ObservedSlot| slot.is_copy || known.contains_key(&slot.name);
        let final_slots = health.slots.status.final_slots.as_deref();
        let steps = handover::steps(
            &found,
            &health.slots.observed,
            final_slots,
            is_followed,
            fork,
        );
        let applied = async {
            for step in &steps {
                if let Err(error) = slots.apply_step_within(step, ADVANCE_LIMIT).await {
                    let (slot, error) = (step.slot(), error.short_message());
                    tracing::warn!(
                        slot,
                        error,
                        "could not apply the last change of a logical slot"
                    );
                }
            }
        };
        let _ = timeout(ADVANCE_LIMIT, applied).await;
        Ok(())
    }
}
