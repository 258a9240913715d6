//! The primary's checkpoints: the first one of each epoch, and the check `checkpoints`.

use std::time::Duration;

use cluster_core::PostgresStatus;
use cluster_core::base::check::CheckResult;
use cluster_core::base::finding::Code;
use tokio::time::{Instant, sleep};

use crate::reconcile::background::BackgroundTasks;
use crate::sys::timers::interval;

/// Timeout for the first checkpoint of an epoch. A retry would wait for it, and then for another.
const CHECKPOINT_LIMIT: Duration = Duration::from_secs(24 * 3600);
/// Delay before a new primary's first checkpoint. Clients reconnect within this time, and it is
/// short because a member that needs a rewind waits for the checkpoint.
const FIRST_CHECKPOINT_DELAY: Duration = Duration::from_secs(1);

const SAMPLE_INTERVAL: Duration = Duration::from_secs(10);
/// After how many times `checkpoint_timeout` a checkpoint is overdue. A spread checkpoint that follows
/// an immediate one normally ends after almost two.
const OVERDUE_TIMEOUTS: u32 = 3;

const REMEDY: &str = "find the cause in PostgreSQL's log, or switch over; WAL is not removed until a \
                      checkpoint completes";

impl BackgroundTasks {
    /// Runs a checkpoint in each new epoch: `pg_rewind` can use this primary as its source only
    /// after one.
    pub(crate) async fn checkpoint_each_epoch(mut self) {
        loop {
            let epoch = self.serving_epoch();
            if let Some(epoch) = epoch.filter(|epoch| *epoch > self.findings.checkpointed()) {
                // The checkpoint is immediate and would compete for the disk with reconnecting
                // clients.
                sleep(FIRST_CHECKPOINT_DELAY).await;
                match self.postgres.sessions().checkpoint(CHECKPOINT_LIMIT).await {
                    Ok(()) if self.serving_epoch() == Some(epoch) => {
                        self.findings.lock().checkpointed = epoch;
                    }
                    Ok(()) => {}
                    Err(error) => {
                        tracing::warn!(%error, "the first checkpoint of the epoch failed");
                        sleep(Duration::from_secs(1)).await;
                    }
                }
                continue;
            }
            if self.postgres_status.changed().await.is_err() {
                return;
            }
        }
    }

    /// PostgreSQL only logs a failed checkpoint. It skips none on a primary, because the commit probe
    /// keeps writing WAL.
    pub(crate) async fn check_checkpoints(self) {
        self.findings
            .require_check(Code::Checkpoints, SAMPLE_INTERVAL);
        // The count starts now, so nothing is overdue yet.
        self.findings.set_check(Code::Checkpoints, None);
        let mut tick = interval(SAMPLE_INTERVAL);
        let (mut first_seen, mut result) = (None, None);
        loop {
            tick.tick().await;
            let applies = match &*self.postgres_status.borrow() {
                PostgresStatus::Primary(_) => self.postgres.sql_refusal().is_none(),
                // An overloaded primary misses observations; that must not restart the count.
                PostgresStatus::Unknown { .. } | PostgresStatus::Unresponsive { .. } => {
                    self.findings.set_check(Code::Checkpoints, result.clone());
                    continue;
                }
                _ => false,
            };
            if !applies {
                (first_seen, result) = (None, None);
                self.findings.set_check(Code::Checkpoints, None);
                continue;
            }
            let latest = match self.postgres.sessions().latest_checkpoint().await {
                Ok(latest) => latest,
                Err(error) => {
                    // The check becomes unknown if this lasts.
                    tracing::warn!(%error, "could not read the latest checkpoint");
                    continue;
                }
            };
            // The checkpoint's own timestamp would be wrong after a step of the wall clock.
            first_seen.take_if(|(seen, _)| *seen != latest);
            let (_, since) = first_seen.get_or_insert((latest, Instant::now()));
            let limit = latest.timeout * OVERDUE_TIMEOUTS;
            result = (since.elapsed() > limit).then(|| {
                let seconds = limit.as_secs();
                let message = format!("no checkpoint has completed for more than {seconds} s");
                CheckResult::failed(message, REMEDY)
            });
            self.findings.set_check(Code::Checkpoints, result.clone());
        }
    }
}
