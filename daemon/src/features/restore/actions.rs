//! Swaps this member's data directory during a cluster-wide restore, and back if the restore is
//! undone.
//!
//! `cluster_core::features::restore::member` chooses the step. Each step is recorded durably before the next
//! begins, so the daemon can resume after a crash.

use cluster_core::cluster::view::{Marker, PreRestoreData};
use cluster_core::{ClusterState, Epoch, Incarnation, RequestId};

use crate::reconcile::actions::{ActionExecutor, ActionOutcome, Error, STOP_BUDGET, failed_to};

/// The outcome of any step that replaces the data directory.
pub(crate) const DATA_DIR_REPLACED: ActionOutcome = ActionOutcome::Rejoined { request: None };

impl ActionExecutor {
    pub(crate) async fn stop_for_swap(&self) -> Result<(), Error> {
        self.callbacks.before_stop().await;
        let stopped = self.postgres.stop_budgeted(STOP_BUDGET).await;
        stopped.map(drop).map_err(failed_to("stop PostgreSQL"))
    }

    pub(crate) async fn save_previous_data(
        &self,
        restore: RequestId,
    ) -> Result<ActionOutcome, Error> {
        self.stop_for_swap().await?;
        let moved = self.postgres.move_to_pre_restore().await;
        let was_unfinished =
            moved.map_err(failed_to("move the pre-restore data directory away"))?;
        self.durable
            .change(move |record| {
                let marker = record.marker.take();
                record.previous_data = Some(PreRestoreData {
                    restore,
                    incarnation: record.incarnation.take(),
                    promoted: record.promoted,
                    line: record.line,
                    marker: marker.or(was_unfinished.then_some(Marker::Clone)),
                    is_returning: false,
                    major: None,
                    is_linked: false,
                });
                record.promoted = Epoch::NONE;
            })
            .await?;
        let forgotten = self.postgres.state_dir().clear_markers();
        forgotten.map_err(failed_to("clear the marker of an interrupted operation"))?;
        Ok(DATA_DIR_REPLACED)
    }

    pub(crate) async fn take_restored(
        &self,
        incarnation: Incarnation,
        state: &ClusterState,
    ) -> Result<ActionOutcome, Error> {
        let taken = self.postgres.activate_restored().await;
        taken.map_err(failed_to("move the restored data directory into place"))?;
        let after = state.lineage.as_ref().map(|lineage| lineage.after);
        self.durable
            .change(move |record| {
                record.incarnation = Some(incarnation);
                record.marker = None;
                record.line = record.line.max(after);
            })
            .await?;
        Ok(DATA_DIR_REPLACED)
    }

    pub(crate) async fn take_back(&self) -> Result<ActionOutcome, Error> {
        let Some(previous_data) = self.durable.get().previous_data else {
            return Ok(ActionOutcome::Plain);
        };
        if !previous_data.is_returning {
            self.stop_for_swap().await?;
            let cleared = self.postgres.clear_for_undo().await;
            cleared.map_err(failed_to("move the restored data directory away"))?;
            self.durable
                .change(|record| {
                    record.incarnation = None;
                    if let Some(previous_data) = &mut record.previous_data {
                        previous_data.is_returning = true;
                    }
                })
                .await?;
        }
        if let Some(major) = previous_data.major {
            self.use_binaries(major).await?;
        }
        let returned = self
            .postgres
            .reinstate_pre_restore(previous_data.marker.is_some())
            .await;
        returned.map_err(failed_to("move the pre-restore data directory back"))?;
        self.durable
            .change(move |record| {
                record.incarnation = previous_data.incarnation;
                record.promoted = previous_data.promoted;
                record.line = previous_data.line;
                record.marker = previous_data.marker;
                record.previous_data = None;
            })
            .await?;
        self.postgres.data().empty_trash();
        Ok(DATA_DIR_REPLACED)
    }

    pub(crate) async fn remove_previous_data(&self) -> Result<ActionOutcome, Error> {
        let dropped = self.postgres.drop_pre_restore().await;
        dropped.map_err(failed_to("remove the pre-restore data directory"))?;
        self.durable
            .change(|record| record.previous_data = None)
            .await?;
        Ok(ActionOutcome::Plain)
    }
}
