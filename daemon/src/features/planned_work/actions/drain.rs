//! Drains the old primary in a switchover: ends client sessions and waits for the target to flush
//! all WAL.

use std::time::Duration;

use cluster_core::{Lsn, MemberName, RequestId};
use cluster_host::clock::millis;
use cluster_postgres::Error::{Sql, SqlTimedOut};
use tokio::time::{Instant, sleep, timeout};

use crate::reconcile::actions::{ActionContext, ActionExecutor, ActionOutcome, Error, failed_to};

/// How long a switchover waits for its checkpoint. With the drain, this fits the leader's limit.
pub(crate) const CHECKPOINT_LIMIT: Duration = Duration::from_secs(20);
/// Timeout for the target to catch up once clients are rejected.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(10);
/// Polling interval while clients are rejected.
const DRAIN_POLL_INTERVAL: Duration = Duration::from_millis(2);

impl ActionExecutor {
    /// Runs the `before_stop` callback and a checkpoint while clients still write, then pauses the
    /// poolers, which starts the outage.
    pub(crate) async fn drain(
        &self,
        request: RequestId,
        to: &MemberName,
        context: &ActionContext,
    ) -> Result<ActionOutcome, Error> {
        let wait = self.begin_wait(context.state.requests.get(&request));
        context
            .cancellable(self.await_transactions(&wait))
            .await??;
        self.callbacks.before_stop().await;
        // The clients of a faulty primary are already waiting.
        let limit = match context.state.requests.get(&request) {
            Some(request) if request.is_repair() => CHECKPOINT_LIMIT / 10,
            _ => CHECKPOINT_LIMIT,
        };
        let checkpoint = self.postgres.sessions().checkpoint(limit);
        match context.cancellable(checkpoint).await? {
            // The checkpoint only shortens this member's recovery, and a switchover is the remedy
            // for a primary that cannot write a file.
            Err(error @ (Sql { .. } | SqlTimedOut { .. })) => {
                let error = error.server_message();
                tracing::warn!(error, "could not run a checkpoint before the switchover");
            }
            result => result.map_err(failed_to("run a checkpoint"))?,
        }
        // The control data does not change until this server restarts, so read it before the
        // outage.
        if let Err(error) = self.postgres.control().prefetch().await {
            tracing::debug!(%error, "could not read the control file in advance");
        }
        let held = context.cancellable(self.hold_clients(&wait)).await??;
        self.pause_configured(&held, &request, None).await;
        let started = Instant::now();
        let log_step = |what| {
            tracing::debug!(
                what,
                ms = millis(started.elapsed()),
                "switchover drain step finished"
            )
        };
        self.postgres
            .close_gate()
            .await
            .map_err(failed_to("reject new client connections"))?;
        log_step("closed");
        let drained = async {
            loop {
                self.end_all_sessions().await?;
                log_step("sessions-ended");
                // A terminated session leaves an unflushed abort record. If it reached the disk
                // after the target was checked, the old primary would have WAL that no other member
                // has.
                let flushed = self.postgres.sessions().emit_empty_commit().await;
                flushed.map_err(failed_to("flush the WAL of terminated sessions"))?;
                if let Some(at) = self.wait_until_flushed(to).await? {
                    log_step("flushed");
                    if self.postgres.config().has_logical_wal() {
                        let listed = self.postgres.slots().record_final_slots().await;
                        listed.map_err(failed_to("list the logical slots"))?;
                    }
                    return Ok(at);
                }
            }
        };
        match context.cancellable(timeout(DRAIN_TIMEOUT, drained)).await? {
            Ok(drained) => drained.map(|at| ActionOutcome::Drained(request, at)),
            Err(_elapsed) => Err(Error::TimedOut {
                what: "draining the primary",
                limit: DRAIN_TIMEOUT,
            }),
        }
    }

    /// Terminates client sessions until none is left; a session may finish its commit first.
    async fn end_all_sessions(&self) -> Result<(), Error> {
        loop {
            let terminated = self.postgres.sessions().end_client_sessions().await;
            if terminated.map_err(failed_to("end client sessions"))? == 0 {
                return Ok(());
            }
            sleep(DRAIN_POLL_INTERVAL).await;
        }
    }

    /// Waits until `to` has flushed all of this primary's WAL and returns that position. Returns
    /// `None` if a client session appears, which happens when it was logging in while `pg_hba.conf`
    /// changed.
    async fn wait_until_flushed(&self, to: &MemberName) -> Result<Option<Lsn>, Error> {
        let name = format!("{to}~");
        loop {
            let progress = self.postgres.sessions().drain_progress(&name).await;
            let progress = progress.map_err(failed_to(
                "check the flush position of the switchover target",
            ))?;
            if progress.clients > 0 {
                return Ok(None);
            }
            if progress.confirmed >= progress.flushed {
                return Ok(Some(progress.flushed));
            }
            sleep(DRAIN_POLL_INTERVAL).await;
        }
    }
}
