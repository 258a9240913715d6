//! The clean shutdown of a server for a planned restart, a demotion or a stop of the cluster.

use std::sync::Arc;
use std::time::Duration;

use cluster_core::features::settings::secrets::mask_message;
use cluster_core::{ClusterState, Epoch, RequestId, RequestKind};
use cluster_postgres::StopMode;
use tokio::time::Instant;

use crate::reconcile::actions::{ActionExecutor, ActionOutcome, Error, STOP_BUDGET, failed_to};

/// A second checkpoint follows one that took longer than this, to keep the shutdown checkpoint short.
const LONG_CHECKPOINT: Duration = Duration::from_secs(1);
/// Timeout for the checkpoint before the shutdown. Clients are served meanwhile.
const CHECKPOINT_LIMIT: Duration = Duration::from_secs(240);
/// The server is killed if its shutdown makes no progress for this long, for example because it waits
/// for the archiver or a WAL sender.
const STOP_LIMIT: Duration = Duration::from_secs(30);

impl ActionExecutor {
    /// Fails a requested restart before anything is stopped, if PostgreSQL rejects its configuration.
    pub(crate) async fn require_startable(&self, request: &RequestId) -> Result<(), Error> {
        // A server that cannot be tested may need the restart all the more.
        let Ok(Some(problem)) = Box::pin(self.postgres.config_problem()).await else {
            return Ok(());
        };
        let why = format!(
            "PostgreSQL would not start again, and was left running: {}",
            mask_message(&problem)
        );
        self.fail_request(request.clone(), why).await
    }

    /// Pauses the poolers and shuts the primary of `epoch` down cleanly. `state` is the one in which
    /// the restart was decided, so its request is still open there.
    pub(crate) async fn shut_down(&self, epoch: Epoch, state: &ClusterState) -> Result<(), Error> {
        let restart = RequestKind::Restart {
            member: self.me.clone(),
        };
        let mut open = state.open_requests().into_iter();
        let request = open.find(|request| request.kind == restart);
        if let Some(request) = request {
            self.require_startable(&request.id).await?;
        }
        let wait = self.begin_wait(request);
        self.await_transactions(&wait).await?;
        self.prepare_shutdown().await;
        let held = self.hold_clients(&wait).await?;
        if let Some(request) = request {
            self.pause_configured(&held, &request.id, Some(epoch)).await;
        }
        self.stop_primary().await?;
        self.postgres.config().retry_refused();
        Ok(())
    }

    /// Shuts the primary down cleanly, unless the demotion was aborted during the checkpoint. In a
    /// planned demotion the poolers are paused, so that an abort costs their clients only a delay.
    pub(crate) async fn stop_for_demotion(&self, epoch: Epoch) -> Result<ActionOutcome, Error> {
        self.prepare_shutdown().await;
        let is_planned = self.applied.borrow().state.site.stops_primary();
        let held = match is_planned {
            true => Some(self.hold_clients(&self.begin_wait(None)).await?),
            false => None,
        };
        let state = Arc::clone(&self.applied.borrow().state);
        match state.site.open_demotion().zip(held.as_ref()) {
            Some((demotion, held)) if state.site.stops_primary() => {
                self.pause_configured(held, &demotion.id, None).await;
            }
            _ if state.settings.standby_cluster.is_some() => {}
            _ => return Ok(ActionOutcome::Plain),
        }
        self.stop_primary().await?;
        Ok(ActionOutcome::StoppedForDemotion(epoch))
    }

    /// Runs the hook and a checkpoint while clients still write.
    pub(crate) async fn prepare_shutdown(&self) {
        self.callbacks.before_stop().await;
        let started = Instant::now();
        self.checkpoint().await;
        if started.elapsed() > LONG_CHECKPOINT {
            self.checkpoint().await;
        }
    }

    pub(crate) async fn stop_primary(&self) -> Result<(), Error> {
        let stopped = self.postgres.stop(StopMode::Fast, STOP_LIMIT).await;
        stopped.map_err(failed_to("stop PostgreSQL"))
    }

    pub(crate) async fn stop_standby(&self) -> Result<(), Error> {
        self.callbacks.before_stop().await;
        let stopped = self.postgres.stop_budgeted(STOP_BUDGET).await;
        stopped.map(drop).map_err(failed_to("stop PostgreSQL"))
    }

    /// Only shortens the outage: a server that refuses connections can still be restarted.
    async fn checkpoint(&self) {
        let checkpoint = Box::pin(self.postgres.sessions().checkpoint(CHECKPOINT_LIMIT));
        if let Err(error) = self.postgres.watch_progress(None, checkpoint).await {
            tracing::warn!(%error, "could not run a checkpoint before the shutdown");
        }
    }
}
