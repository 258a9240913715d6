//! A planned restart of the primary: the clean shutdown, and the single-user run that records
//! lowered parameters.
//!
//! `cluster_core::decide::lowering` decides when these run and how to resume if the daemon dies
//! between them.

use std::time::Duration;

use cluster_core::model::{Lsn, TimelineId};
use tokio::time::Instant;

use crate::postgres::StopMode;

use super::{ActionContext, ActionExecutor, ActionOutcome, Error, failed_to};

/// A second checkpoint follows one that took longer than this, to keep the shutdown checkpoint short.
const LONG_CHECKPOINT: Duration = Duration::from_secs(1);
/// Timeout for the checkpoint before the shutdown. Clients are served meanwhile.
const CHECKPOINT_LIMIT: Duration = Duration::from_secs(240);
/// Timeout for the shutdown, which waits for the archiver and all WAL senders. After it the server
/// is killed.
const STOP_LIMIT: Duration = Duration::from_secs(30);

impl ActionExecutor {
    /// Shuts the primary down cleanly. The hook and a checkpoint come first, while clients still write.
    pub(crate) async fn shut_down(&self) -> Result<(), Error> {
        self.callbacks.before_stop().await;
        let started = Instant::now();
        self.checkpoint().await;
        if started.elapsed() > LONG_CHECKPOINT {
            self.checkpoint().await;
        }
        let stopped = self.postgres.stop(StopMode::Fast, STOP_LIMIT).await;
        stopped.map_err(failed_to("stop PostgreSQL"))
    }

    /// Only shortens the outage: a server that refuses connections can still be restarted.
    async fn checkpoint(&self) {
        if let Err(error) = self.postgres.checkpoint(CHECKPOINT_LIMIT).await {
            tracing::warn!(%error, "could not run a checkpoint before the shutdown");
        }
    }

    /// Records in the WAL the parameter values that the next start, as a standby, will use.
    pub(crate) async fn lower_parameters(
        &self,
        timeline: TimelineId,
        start: Lsn,
        context: &ActionContext,
    ) -> Result<ActionOutcome, Error> {
        let inputs = self.sealed_config(&context.state);
        let recorded = self.postgres.lower_parameters(&inputs, timeline, start);
        let end = recorded
            .await
            .map_err(failed_to("record the lowered parameters"))?;
        tracing::info!(from = %start, lsn = %end, "recorded the lowered parameters in the WAL");
        Ok(ActionOutcome::Lowered(end))
    }
}
