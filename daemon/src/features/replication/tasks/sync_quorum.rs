//! Applies the sync quorum committed in Raft to the running primary, one `rule_step` at a time.
//!
//! It runs next to the member loop, so that a long action cannot delay waiting commits. It makes no
//! decisions and sends nothing; what it has verified goes into the member's next report.

use std::sync::Arc;
use std::time::Duration;

use cluster_core::base::durability::Mode;
use cluster_core::base::postgres::{Primary, Sender};
use cluster_core::features::replication::standby_names::{SetterStep, SetterView, next_step};
use cluster_core::features::replication::state::sync_standbys::VerifiedQuorum;
use cluster_core::{Epoch, MemberReport, PostgresStatus, SyncQuorumId};
use cluster_postgres::Postgres;
use clusterd_guard::mutants::{self, Mutant};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until};

use crate::fencing::lease::LeaseKeeper;
use crate::raft::ClusterStore;
use crate::reconcile::background::Findings;
use crate::reconcile::durable::DurableRecord;

/// Interval while a change is in progress.
const FAST_INTERVAL: Duration = Duration::from_millis(8);
/// Interval when idle; each report of the member loop also triggers an iteration.
const IDLE_INTERVAL: Duration = Duration::from_secs(1);
/// Delay after a failed step.
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// Timeout for the canary commit to be seen waiting.
const CANARY_LIMIT: Duration = Duration::from_secs(1);
/// WAL senders normally reload within this time. Slower ones are terminated and reconnect with the
/// new value.
const WALSENDER_RELOAD_TIMEOUT: Duration = Duration::from_millis(300);
/// Minimum interval between extra lease renewals.
const MIN_RENEW_INTERVAL: Duration = Duration::from_millis(50);
/// A WAL sender that outlives a change by this long will never exit. A quorum that cannot be
/// verified blocks the next change, so the server is killed and a new epoch begins.
const WALSENDER_EXIT_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a WAL sender must look foreign before it is terminated; longer than two idle iterations
/// of the member loop.
const SUSPECTED_FOR: Duration = Duration::from_millis(500);
/// Delay before querying a new primary when no commit waits for a quorum, so that the query does
/// not compete with reconnecting clients.
const RECONNECT_GRACE: Duration = Duration::from_millis(300);
/// Interval between the commits that let a standby show that it is streaming.
const NUDGE_INTERVAL: Duration = Duration::from_millis(100);

/// The state of the sync quorum on one server process.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct QuorumStatus {
    /// The epoch that the server serves.
    pub epoch: Epoch,
    /// Start time of its postmaster, in Unix milliseconds.
    pub started_unix_ms: u64,
    /// The latest quorum that the server was configured with, as read back from it.
    pub given: SyncQuorumId,
    /// The latest quorum verified to be in effect.
    pub proven: Option<VerifiedQuorum>,
}

/// The task that applies the sync quorum.
#[derive(Clone)]
pub struct QuorumApplier {
    /// The local PostgreSQL.
    pub postgres: Postgres,
    /// The durable record, which holds the epoch in which the server was promoted.
    pub durable: DurableRecord,
    /// The lease, whose renewals carry the id of the latest quorum.
    pub lease: LeaseKeeper,
    /// The replicated cluster state.
    pub store: ClusterStore,
    /// The member loop's reports.
    pub report: watch::Receiver<Option<MemberReport>>,
    /// Counts terminated foreign WAL senders.
    pub findings: Arc<Findings>,
    /// Publishes what has been verified.
    pub status: watch::Sender<QuorumStatus>,
}

/// State tied to one server process.
struct ServerState {
    status: QuorumStatus,
    reloaded_unix_ms: Option<u64>,
    canary_waited: bool,
    set_at: Instant,
    ended_at: Instant,
    nudged_at: Instant,
    asked_at: Option<Instant>,
    /// WAL senders suspected of being foreign, and since when.
    suspects: Vec<i32>,
    suspected_at: Instant,
    /// The last step that was logged.
    logged_step: String,
}

impl QuorumApplier {
    /// Runs until `shutdown`; the current quorum stays in effect afterwards.
    pub async fn run(mut self, mut shutdown: watch::Receiver<bool>) {
        let mut memory: Option<ServerState> = None;
        let mut state = self.store.watch();
        let mut rule = self.lease.watch_quorum();
        let mut next = Instant::now();
        let mut failure = String::new();
        loop {
            tokio::select! {
                _ = shutdown.wait_for(|stop| *stop) => return,
                changed = self.report.changed() => if changed.is_err() { return },
                _ = state.changed() => {}
                _ = rule.changed() => {}
                () = sleep_until(next) => {}
            }
            let delay = match self.iterate(&mut memory).await {
                Ok(delay) => {
                    failure.clear();
                    delay
                }
                Err(error) => {
                    // Commits may be waiting for this step, so log the failure, but only once.
                    let text = cluster_host::error_chain(&error);
                    if failure != text {
                        tracing::warn!(
                            error = text,
                            "could not change the synchronous standbys; will retry"
                        );
                    }
                    failure = text;
                    RETRY_DELAY
                }
            };
            next = Instant::now() + delay;
        }
    }

    async fn iterate(
        &mut self,
        memory: &mut Option<ServerState>,
    ) -> Result<Duration, cluster_postgres::Error> {
        let Some((report, primary)) = self.observed_primary() else {
            self.forget(memory);
            return Ok(IDLE_INTERVAL);
        };
        let epoch = self.durable.get().promoted;
        let server = match memory {
            Some(server) if server.is_of(epoch, &primary) => server,
            Some(_) | None => memory.insert(self.begin(epoch, &primary).await?),
        };
        self.nudge_for_proof(server, &report).await;
        if mutants::is_on(Mutant::DegradesAlone) && all_are_late(&report) {
            let alone = self
                .postgres
                .edit_config(|inputs| inputs.sync_names.clear());
            return alone.await.map(|()| RETRY_DELAY);
        }
        let step = self.step(server, &primary);
        if step == SetterStep::AwaitRenewal {
            return Ok(self.request_early_renewal(server));
        }
        if is_settled(server, &step) {
            self.publish(server);
            return Ok(IDLE_INTERVAL);
        }
        // Base any change on a fresh query, not on the member loop's last observation.
        let Some(primary) = self.postgres.query_primary().await else {
            return Ok(RETRY_DELAY);
        };
        if !server.is_of(epoch, &primary) {
            return Ok(Duration::ZERO);
        }
        let step = self.step(server, &primary);
        let delay = self.execute_step(server, step, &primary).await;
        self.publish(server);
        delay
    }

    /// The member loop's latest report, if PostgreSQL is a primary.
    fn observed_primary(&mut self) -> Option<(MemberReport, Primary)> {
        let report = self.report.borrow_and_update().clone()?;
        match &report.postgres {
            // Without SQL the WAL senders are unknown, so the current quorum stays in effect.
            PostgresStatus::Primary(primary) if self.postgres.sql_refusal().is_none() => {
                let primary = primary.clone();
                Some((report, primary))
            }
            _ => None,
        }
    }

    fn forget(&self, memory: &mut Option<ServerState>) {
        if memory.take().is_some() {
            self.status.send_replace(QuorumStatus::default());
        }
    }

    /// Starts tracking a server process that is new to this daemon, by reading back its quorum.
    async fn begin(
        &self,
        epoch: Epoch,
        primary: &Primary,
    ) -> Result<ServerState, cluster_postgres::Error> {
        if !self.is_waited_for() {
            sleep(RECONNECT_GRACE).await;
        }
        let given = self.postgres.sessions().loaded_sync_quorum().await?;
        Ok(ServerState {
            status: QuorumStatus {
                epoch,
                started_unix_ms: primary.started_unix_ms,
                given: given.rule,
                ..QuorumStatus::default()
            },
            reloaded_unix_ms: Some(given.loaded_unix_ms),
            canary_waited: false,
            set_at: Instant::now(),
            ended_at: Instant::now(),
            nudged_at: Instant::now(),
            asked_at: None,
            suspects: Vec::new(),
            suspected_at: Instant::now(),
            logged_step: String::new(),
        })
    }

    /// Whether commits wait for a standby, or may do so soon.
    fn is_waited_for(&self) -> bool {
        let applied = self.store.state();
        let state = &applied.state;
        state.settings.mode != Mode::Async || state.live_quorums.iter().any(|rule| rule.k > 0)
    }

    fn step(&self, server: &ServerState, primary: &Primary) -> SetterStep {
        let applied = self.store.state();
        next_step(&SetterView {
            state: &applied.state,
            epoch: server.status.epoch,
            confirmed_newest: self.lease.newest_quorum(server.status.epoch),
            primary,
            given: server.status.given,
            reloaded_unix_ms: server.reloaded_unix_ms,
            canary_waited: server.canary_waited,
        })
    }

    async fn execute_step(
        &self,
        server: &mut ServerState,
        step: SetterStep,
        primary: &Primary,
    ) -> Result<Duration, cluster_postgres::Error> {
        server.log_step(&step);
        if !matches!(step, SetterStep::Foreign { .. }) {
            server.suspects.clear();
        }
        match step {
            SetterStep::Idle { .. } => return Ok(IDLE_INTERVAL),
            SetterStep::AwaitRenewal => return Ok(self.request_early_renewal(server)),
            SetterStep::SetFence => {
                server.canary_waited = false;
                self.postgres.set_fence().await?;
            }
            SetterStep::Canary => {
                server.canary_waited = self.postgres.sessions().canary_waits(CANARY_LIMIT).await?;
                if !server.canary_waited {
                    tracing::warn!(
                        "a test commit did not wait: not all backends have reloaded \
                     synchronous_standby_names yet"
                    );
                }
            }
            SetterStep::Set { rule, text } => {
                server.status.proven = None;
                self.postgres.set_sync_quorum(rule, &text).await?;
                let given = self.postgres.sessions().loaded_sync_quorum().await?;
                server.status.given = given.rule;
                server.reloaded_unix_ms = Some(given.loaded_unix_ms);
                server.canary_waited = false;
                server.set_at = Instant::now();
                server.ended_at = server.set_at;
                self.nudge(server).await;
            }
            SetterStep::AwaitWalsenders { names } => {
                self.await_walsenders(server, &names, primary).await?;
            }
            SetterStep::ReportInEffect { rule } => {
                // Use the same observation: its WAL senders were read before its flush position.
                server.status.proven = Some(VerifiedQuorum {
                    rule,
                    x: primary.flushed,
                });
                self.nudge(server).await;
                return Ok(IDLE_INTERVAL);
            }
            SetterStep::Foreign { names, pids } => {
                self.terminate_foreign_walsenders(server, &names, pids)
                    .await?;
                return Ok(RETRY_DELAY);
            }
            SetterStep::Overridden => {
                let names = self.postgres.remove_foreign_settings().await?;
                if names.is_empty() {
                    // The server was reloading its configuration between the two queries.
                    return Ok(RETRY_DELAY);
                }
                tracing::error!(
                    names = names.join(", "),
                    "synchronous replication settings were overridden outside clusterd; \
                     removed the override"
                );
            }
            SetterStep::Poisoned { name } => {
                let why =
                    format!("standby {name} reports a flush position beyond the primary's WAL");
                tracing::error!(name, flushed = %primary.flushed, "{why}");
                self.postgres.kill(&why).await?;
            }
        }
        Ok(FAST_INTERVAL)
    }

    /// Terminates foreign WAL senders. A connection that is starting or ending may briefly appear
    /// without its slot, so it must look foreign over several iterations and again at termination.
    async fn terminate_foreign_walsenders(
        &self,
        server: &mut ServerState,
        names: &[String],
        pids: Vec<i32>,
    ) -> Result<(), cluster_postgres::Error> {
        if server.suspects != pids {
            server.suspects = pids;
            server.suspected_at = Instant::now();
        } else if server.suspected_at.elapsed() >= SUSPECTED_FOR {
            let sessions = self.postgres.sessions();
            let ended = sessions.end_unknown_walsenders(&server.suspects).await?;
            if ended > 0 {
                tracing::error!(
                    names = names.join(", "),
                    "terminated a replication connection that counted as a synchronous \
                     standby but belongs to no member"
                );
                self.findings.count_foreign_walsenders(ended);
            }
            server.suspects.clear();
        }
        Ok(())
    }

    /// Waits for WAL senders to adopt the new quorum and terminates slow ones. Only those started
    /// before the reload matter; a newer one has it and shows that in its first reply.
    async fn await_walsenders(
        &self,
        server: &mut ServerState,
        names: &[String],
        primary: &Primary,
    ) -> Result<(), cluster_postgres::Error> {
        let is_old = |sender: &&Sender| {
            names.contains(&sender.application_name)
                && Some(sender.started_unix_ms) <= server.reloaded_unix_ms
        };
        let old = primary.senders.iter().filter(is_old);
        let names: Vec<String> = old.map(|sender| sender.application_name.clone()).collect();
        if names.is_empty() {
            return Ok(());
        }
        if server.set_at.elapsed() > WALSENDER_EXIT_TIMEOUT {
            let why = format!(
                "WAL senders that do not exit are blocking a sync quorum change: {}",
                names.join(", ")
            );
            tracing::warn!("{why}");
            return self.postgres.kill(&why).await;
        }
        if server.ended_at.elapsed() > WALSENDER_RELOAD_TIMEOUT {
            tracing::info!(
                names = names.join(", "),
                "terminating WAL senders that still use an older sync quorum"
            );
            self.postgres.sessions().end_walsenders(&names).await?;
            server.ended_at = Instant::now();
        }
        Ok(())
    }

    /// Requests an early lease renewal; the leader's answer wakes this task.
    fn request_early_renewal(&self, server: &mut ServerState) -> Duration {
        let is_due = server
            .asked_at
            .is_none_or(|at| at.elapsed() >= MIN_RENEW_INTERVAL);
        if is_due {
            server.asked_at = Some(Instant::now());
            self.lease.renew_soon();
        }
        MIN_RENEW_INTERVAL
    }

    /// Writes a commit if needed: a standby shows that it streams by replaying WAL newer than its
    /// connection.
    async fn nudge_for_proof(&self, server: &mut ServerState, report: &MemberReport) {
        let wants = report
            .sync
            .as_ref()
            .is_some_and(|sync| sync.needs_probe_commit());
        if wants && server.nudged_at.elapsed() >= NUDGE_INTERVAL {
            self.nudge(server).await;
        }
    }

    async fn nudge(&self, server: &mut ServerState) {
        server.nudged_at = Instant::now();
        // The commit's WAL would put the old primary ahead of the switchover target.
        let applied = self.store.state();
        let mut open = applied.state.open_requests().into_iter();
        if open.any(|request| request.kind.moves_primary()) {
            return;
        }
        if let Err(error) = self.postgres.sessions().emit_empty_commit().await {
            tracing::debug!(%error, "could not write a test commit");
        }
    }

    /// Publishes only changes, because each one wakes the member loop.
    fn publish(&self, server: &ServerState) {
        self.status.send_if_modified(|published| {
            let has_changed = *published != server.status;
            if has_changed {
                published.clone_from(&server.status);
            }
            has_changed
        });
    }
}

impl ServerState {
    fn is_of(&self, epoch: Epoch, primary: &Primary) -> bool {
        self.status.epoch == epoch && self.status.started_unix_ms == primary.started_unix_ms
    }

    fn log_step(&mut self, step: &SetterStep) {
        let description = format!("{step:?}");
        if self.logged_step == description {
            return;
        }
        match step {
            // Logged when the step is executed.
            SetterStep::Foreign { .. } | SetterStep::Overridden | SetterStep::Poisoned { .. } => {}
            SetterStep::Idle { why } => {
                tracing::debug!(reason = *why, "the sync quorum stays unchanged");
            }
            SetterStep::AwaitRenewal => {
                tracing::info!("waiting for a lease renewal before changing the sync quorum");
            }
            SetterStep::SetFence => {
                tracing::info!("blocking commits until the synchronous standbys are set");
            }
            SetterStep::Canary => {
                tracing::info!("checking that commits wait for a synchronous standby");
            }
            SetterStep::Set { rule, text } => tracing::info!(
                quorum = rule.0,
                synchronous_standby_names = text.as_str(),
                "changing the sync quorum"
            ),
            SetterStep::AwaitWalsenders { names } => tracing::info!(
                names = names.join(", "),
                "waiting for WAL senders to adopt the new sync quorum"
            ),
            SetterStep::ReportInEffect { rule } => {
                tracing::info!(quorum = rule.0, "the sync quorum is in effect");
            }
        }
        self.logged_step = description;
    }
}

/// Whether the primary has standbys and none of them acknowledges in time.
fn all_are_late(report: &MemberReport) -> bool {
    let standbys = report.sync.iter().flat_map(|sync| &sync.standbys);
    standbys.map(|standby| standby.late_for_ms.is_some()).min() == Some(true)
}

/// Whether the step needs no work or is already done.
fn is_settled(server: &ServerState, step: &SetterStep) -> bool {
    let proven = server.status.proven;
    let is_proven = |rule| proven.is_some_and(|proven| proven.rule == rule);
    match step {
        SetterStep::Idle { .. } => true,
        SetterStep::ReportInEffect { rule } => is_proven(*rule),
        // A verified quorum stays verified: later connections never see an older one.
        SetterStep::AwaitWalsenders { .. } if is_proven(server.status.given) => true,
        SetterStep::AwaitRenewal
        | SetterStep::SetFence
        | SetterStep::Canary
        | SetterStep::Set { .. }
        | SetterStep::AwaitWalsenders { .. }
        | SetterStep::Foreign { .. }
        | SetterStep::Overridden
        | SetterStep::Poisoned { .. } => false,
    }
}
