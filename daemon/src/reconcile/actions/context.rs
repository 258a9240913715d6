//! What an action knows of the moment at which it was chosen, and how it is cancelled.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use cluster_backup::format::restore_messages::RestoreProgress;
use cluster_core::base::lease::LeaseTimes;
use cluster_core::cluster::cancel::Cancellation;
use cluster_core::cluster::view::Divergence;
use cluster_core::{ClusterState, Lsn, TimelineId};
use cluster_postgres::Progress;
use tokio::sync::watch;

use super::Error;

/// The state at the time the action was chosen.
#[derive(Clone)]
pub struct ActionContext {
    /// The applied cluster state.
    pub state: Arc<ClusterState>,
    /// Lease timing in effect.
    pub times: LeaseTimes,
    /// The timeline and last flush position observed while this member was the primary.
    pub last_flush: Option<(TimelineId, Lsn)>,
    /// The verified end of WAL, if the member is sealed.
    pub end_of_wal: Option<(TimelineId, Lsn)>,
    /// Cloning from other members has failed repeatedly.
    pub clone_is_exhausted: bool,
    /// In a standby cluster, how the local data has diverged from the upstream.
    pub divergence: Option<Divergence>,
    /// Receives the byte progress of a long-running action.
    pub progress: watch::Sender<Progress>,
    /// Receives its current step, for display.
    pub detail: watch::Sender<Option<String>>,
    /// `postgres.clone_in_place`.
    pub clones_in_place: bool,
    /// Set by the action before it appends WAL, which voids the member's seal.
    pub appends_wal: Arc<AtomicBool>,
    /// Set by the member loop when the reason for the action has ended.
    pub cancelled: watch::Receiver<Option<Cancellation>>,
}

impl ActionContext {
    /// Publishes the progress of a restore from the repository, or withdraws it.
    pub(crate) fn show(&self, restore: Option<RestoreProgress>) {
        self.progress.send_replace(Progress {
            done_bytes: restore.as_ref().map_or(0, |restore| restore.done_bytes),
            total_bytes: restore.as_ref().and_then(|restore| restore.total_bytes),
        });
        self.detail
            .send_replace(restore.map(|restore| restore.text));
    }

    /// Runs a step that may be dropped at any await point, unless the action is cancelled. Every wait for
    /// another server is such a step. All other steps run to their end.
    pub(crate) fn cancellable<T>(
        &self,
        step: impl Future<Output = T>,
    ) -> impl Future<Output = Result<T, Error>> {
        let (mut cancelled, step) = (self.cancelled.clone(), Box::pin(step));
        async move {
            let cause = async { *cancelled.wait_for(Option::is_some).await.ok()? };
            tokio::select! {
                biased;
                Some(cause) = cause => Err(Error::Cancelled(cause)),
                done = step => Ok(done),
            }
        }
    }
}
