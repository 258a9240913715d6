//! Brings the poolers to a standstill before a switchover or a planned stop of the primary.
//!
//! A pause lasts as long as the longest running transaction, and stalls every other client meanwhile.
//! So it begins only when no transaction is old, and is withdrawn if one turns out to be long.
//!
//! A pause does not reach a client that has a session of its own. The primary terminates that session
//! between two transactions, with the error of a shutdown. PgBouncer's `server_fast_close` looks only
//! three times a second, and so misses a busy session.

use std::time::Duration;

use cluster_core::cluster::cancel::Cancellation;
use cluster_core::features::endpoint::state::setting::DEFAULT_WAIT;
use cluster_core::{Command, Epoch, Request, RequestId, RequestOutcome};
use cluster_postgres::OpenTransaction;
use tokio::time::{Instant, sleep};

use crate::features::endpoint::pgbouncer::Round;
use crate::fencing::host_clock::now;
use crate::reconcile::actions::{ActionExecutor, Error};

/// The age of a transaction that prevents a pause, which is also how long a pause may take.
const SHORT: Duration = Duration::from_millis(700);
/// The same after a third of the wait, for a workload whose long transactions always overlap.
const LONG: Duration = Duration::from_secs(3);
/// How long the poolers may take to answer.
const ANSWER_LIMIT: Duration = Duration::from_secs(2);
const CHECK_INTERVAL: Duration = Duration::from_millis(200);
/// The interval at which sessions are examined while clients are held.
const SESSION_INTERVAL: Duration = Duration::from_millis(5);
/// How long clients run undisturbed after a pause was withdrawn.
const RETRY_DELAY: Duration = Duration::from_secs(2);

/// The wait of one planned stop for pooled transactions.
pub(crate) struct Wait {
    began: Instant,
    limit: Duration,
    /// The request that fails at the limit. Without one, the transactions are terminated instead.
    request: Option<RequestId>,
}

impl Wait {
    fn tolerance(&self) -> Duration {
        if self.began.elapsed() < self.limit / 3 {
            SHORT
        } else {
            LONG
        }
    }
}

/// Withdraws the description of a wait, however that ends.
struct Shown<'a>(&'a ActionExecutor, &'a Wait);

impl Drop for Shown<'_> {
    fn drop(&mut self) {
        if self
            .0
            .coordinator
            .report()
            .is_some_and(|it| it.awaited.is_some())
        {
            self.0.coordinator.set_wait(self.1.began.elapsed(), None);
        }
    }
}

impl ActionExecutor {
    /// Begins a wait. Only an operator's request gives way to a transaction.
    pub(crate) fn begin_wait(&self, request: Option<&Request>) -> Wait {
        self.coordinator.set_wait(Duration::ZERO, None);
        let configured = self
            .applied
            .borrow()
            .state
            .settings
            .endpoint
            .as_ref()
            .map(|it| it.wait);
        let request = request.filter(|it| !it.is_repair()).map(|it| it.id.clone());
        let limit = configured.unwrap_or(DEFAULT_WAIT);
        Wait {
            began: Instant::now(),
            limit: if request.is_some() {
                limit
            } else {
                limit.min(DEFAULT_WAIT)
            },
            request,
        }
    }

    /// Pauses the poolers of the `[pgbouncer]` tables, whose transactions get only `pause_limit`.
    pub(crate) async fn pause_configured(
        &self,
        held: &Round,
        request: &RequestId,
        ends: Option<Epoch>,
    ) {
        if let Some(limit) = self.poolers.pause_limit() {
            let deadline = Instant::now() + limit;
            let ((), mut sessions) = tokio::join!(
                held.drain(limit, false),
                Box::pin(self.poolers.pause(request, ends))
            );
            sessions.extend(held.answers(Duration::ZERO, false).await.sessions);
            self.close_sessions(&sessions, deadline).await;
        }
    }

    /// Waits, without holding any client, until no pooled transaction is old.
    pub(crate) async fn await_transactions(&self, wait: &Wait) -> Result<(), Error> {
        self.coordinator.wait_for_pollers().await;
        let _shown = Shown(self, wait);
        while self.coordinator.has_awaited_pooler() {
            let mut old = self.open_transactions(wait.tolerance()).await;
            if !old.is_empty() {
                let pooled = self.coordinator.survey().answers(ANSWER_LIMIT, true).await;
                let pooled = [pooled.transactions, pooled.sessions].concat();
                old.retain(|transaction| pooled.contains(&transaction.pid));
            }
            if !self.keeps_waiting(wait, &old).await? {
                break;
            }
            sleep(CHECK_INTERVAL).await;
        }
        Ok(())
    }

    /// Returns once the poolers hold their clients. They keep doing so while the result exists, and
    /// then while the server is closed.
    pub(crate) async fn hold_clients(&self, wait: &Wait) -> Result<Round, Error> {
        let _shown = Shown(self, wait);
        loop {
            self.await_transactions(wait).await?;
            let mut round = self.coordinator.hold(self.applied.borrow().state.epoch());
            let (began, tolerance) = (Instant::now(), wait.tolerance());
            round.drain(tolerance, true).await;
            let busy = round.answers(ANSWER_LIMIT, true).await;
            let mut open = self
                .transactions_of(&busy.transactions, Duration::ZERO)
                .await;
            // No session is closed while the pause may still be withdrawn for a running transaction.
            if open.is_empty() {
                open = self.await_sessions(&busy.sessions, began, tolerance).await;
            }
            if open.is_empty() {
                let closing = Instant::now();
                if !self
                    .close_sessions(&busy.sessions, closing + tolerance)
                    .await
                {
                    // A younger transaction belongs to a client that leaves no gap to close it in.
                    open = self
                        .transactions_of(&busy.sessions, closing.elapsed())
                        .await;
                }
            }
            if !self.keeps_waiting(wait, &open).await? {
                // Replies may still be on their way to clients.
                round.drain(CHECK_INTERVAL, true).await;
                round.outlast_stop(now);
                return Ok(round);
            }
            drop(round);
            sleep(RETRY_DELAY).await;
        }
    }

    /// Waits for the transactions that the sessions had open at `began`. Returns those that outlast `limit`.
    async fn await_sessions(
        &self,
        pids: &[u32],
        began: Instant,
        limit: Duration,
    ) -> Vec<OpenTransaction> {
        loop {
            let open = self.transactions_of(pids, began.elapsed()).await;
            if open.is_empty() || began.elapsed() > limit {
                return open;
            }
            sleep(SESSION_INTERVAL).await;
        }
    }

    /// Terminates each session once it is outside a transaction. Returns false if some outlast `deadline`.
    async fn close_sessions(&self, pids: &[u32], deadline: Instant) -> bool {
        if pids.is_empty() {
            return true;
        }
        loop {
            match self.postgres.sessions().terminate_idle(pids).await {
                Ok(false) => return true,
                Ok(true) if Instant::now() < deadline => sleep(SESSION_INTERVAL).await,
                Ok(true) => return false,
                Err(error) => {
                    tracing::warn!(%error, "could not close the idle sessions of the poolers");
                    return false;
                }
            }
        }
    }

    async fn transactions_of(&self, pids: &[u32], older_than: Duration) -> Vec<OpenTransaction> {
        if pids.is_empty() {
            return Vec::new();
        }
        let mut open = self.open_transactions(older_than).await;
        open.retain(|transaction| pids.contains(&transaction.pid));
        open
    }

    /// Whether there is time left to wait for `blockers`.
    ///
    /// # Errors
    /// The request has ended, or fails now because of them.
    async fn keeps_waiting(
        &self,
        wait: &Wait,
        blockers: &[OpenTransaction],
    ) -> Result<bool, Error> {
        let Some(oldest) = blockers.first() else {
            return Ok(false);
        };
        let mut text = oldest.to_string();
        if blockers.len() > 1 {
            text += &format!(", and {} more", blockers.len() - 1);
        }
        let is_open = |id: &RequestId| {
            self.applied
                .borrow()
                .state
                .requests
                .get(id)
                .is_some_and(Request::is_open)
        };
        if !wait.request.iter().all(is_open) {
            return Err(Error::Cancelled(Cancellation::RequestEnded));
        }
        let (waited, forced) = (wait.began.elapsed(), self.coordinator.deadline());
        if Instant::now() < forced.unwrap_or(wait.began + wait.limit) {
            if self
                .coordinator
                .report()
                .is_none_or(|it| it.awaited.is_none())
            {
                tracing::info!(transaction = text, "waiting for a pooled transaction");
            }
            self.coordinator.set_wait(waited, Some(text));
            return Ok(true);
        }
        let Some(id) = wait.request.clone().filter(|_| forced.is_none()) else {
            tracing::warn!(
                transaction = text,
                "a planned stop terminates a pooled transaction"
            );
            return Ok(false);
        };
        let why = format!(
            "a pooled transaction did not end within {} s ({text}), and the primary was left running; \
             repeat the command, end the transaction with pg_terminate_backend({}), or allow more time \
             with `clusterctl endpoint enable --wait`",
            wait.limit.as_secs(),
            oldest.pid
        );
        self.fail_request(id, why).await
    }

    /// Ends a request, and with it the running action.
    pub(super) async fn fail_request<T>(&self, id: RequestId, why: String) -> Result<T, Error> {
        let outcome = RequestOutcome::Failed { why };
        self.propose_command(Command::End {
            id: id.clone(),
            outcome,
        })
        .await?;
        // Until that is applied here, the member loop would choose the same action again.
        let mut applied = self.applied.clone();
        let ended =
            applied.wait_for(|it| !it.state.requests.get(&id).is_some_and(Request::is_open));
        let _ = tokio::time::timeout(ANSWER_LIMIT, ended).await.map(drop);
        Err(Error::Cancelled(Cancellation::RequestEnded))
    }

    /// A server that does not answer must not block the operation that would replace it.
    async fn open_transactions(&self, older_than: Duration) -> Vec<OpenTransaction> {
        let found = self.postgres.sessions().open_transactions(older_than).await;
        found.unwrap_or_else(|error| {
            tracing::warn!(%error, "could not list the open transactions; not waiting for them");
            Vec::new()
        })
    }
}
