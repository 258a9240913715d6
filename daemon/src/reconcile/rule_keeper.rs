//! Applies the sync quorum committed in Raft to the running primary, one `rule_step` at a time.
//!
//! It runs next to the member loop, so that a long action cannot delay waiting commits. It makes no
//! decisions and sends nothing; what it has verified goes into the member's next report.

use std::sync::Arc;
use std::time::Duration;

use cluster_core::decide::rule_setter::{SetterStep, SetterView, rule_step};
use cluster_core::model::confirmation::Proven;
use cluster_core::model::postgres::{Primary, Sender};
use cluster_core::model::settings::Mode;
use cluster_core::model::{Epoch, MemberReport, PostgresStatus, RuleId};
use clusterd_guard::mutants::{self, Mutant};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until};

use crate::lease::LeaseKeeper;
use crate::postgres::{self, Postgres};
use crate::raft::ClusterStore;

use super::durable::DurableRecord;
use super::probes::Findings;

/// Interval while a change is in progress.
const BRISK: Duration = Duration::from_millis(8);
/// Interval when idle; each report of the member loop also triggers an iteration.
const CALM: Duration = Duration::from_secs(1);
/// Delay after a failed step.
const AFTER_FAILURE: Duration = Duration::from_millis(100);
/// Timeout for the canary commit to be seen waiting.
const CANARY_LIMIT: Duration = Duration::from_secs(1);
/// WAL senders normally reload within this time. Slower ones are terminated and reconnect with the
/// new value.
const TAKE_LIMIT: Duration = Duration::from_millis(300);
/// Minimum interval between extra lease renewals.
const RENEW_EVERY: Duration = Duration::from_millis(50);
/// A WAL sender that outlives a change by this long will never exit. A quorum that cannot be
/// verified blocks the next change, so the server is killed and a new epoch begins.
const END_LIMIT: Duration = Duration::from_secs(5);
/// How long a WAL sender must look foreign before it is terminated; longer than two idle iterations
/// of the member loop.
const SUSPECTED_FOR: Duration = Duration::from_millis(500);
/// Delay before querying a new primary when no commit waits for a quorum, so that the query does
/// not compete with reconnecting clients.
const CLIENTS_FIRST: Duration = Duration::from_millis(300);
/// Interval between the commits that let a standby show that it is streaming.
const NUDGE_EVERY: Duration = Duration::from_millis(100);

/// The state of the sync quorum on one server process.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Kept {
    /// The epoch that the server serves.
    pub epoch: Epoch,
    /// Start time of its postmaster, in Unix milliseconds.
    pub started_unix_ms: u64,
    /// The latest quorum that the server was configured with, as read back from it.
    pub given: RuleId,
    /// The latest quorum verified to be in effect.
    pub proven: Option<Proven>,
}

/// The task that applies the sync quorum.
pub struct RuleKeeper {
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
    pub kept: watch::Sender<Kept>,
}

/// State tied to one server process.
struct Memory {
    kept: Kept,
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
    said: String,
}

impl RuleKeeper {
    /// Runs until `shutdown`; the current quorum stays in effect afterwards.
    pub async fn run(mut self, mut shutdown: watch::Receiver<bool>) {
        let mut memory: Option<Memory> = None;
        let mut state = self.store.watch();
        let mut rule = self.lease.watch_rule();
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
            let delay = match self.turn(&mut memory).await {
                Ok(delay) => {
                    failure.clear();
                    delay
                }
                Err(error) => {
                    // Commits may be waiting for this step, so log the failure, but only once.
                    let text = crate::telemetry::chain(&error);
                    if failure != text {
                        tracing::warn!(
                            error = text,
                            "could not change the synchronous standbys; will retry"
                        );
                    }
                    failure = text;
                    AFTER_FAILURE
                }
            };
            next = Instant::now() + delay;
        }
    }

    async fn turn(&mut self, memory: &mut Option<Memory>) -> Result<Duration, postgres::Error> {
        let Some((report, primary)) = self.looked() else {
            self.forget(memory);
            return Ok(CALM);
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
            return alone.await.map(|()| AFTER_FAILURE);
        }
        let step = self.step(server, &primary);
        if step == SetterStep::AwaitRenewal {
            return Ok(self.ask_for_renewal(server));
        }
        if is_settled(server, &step) {
            self.publish(server);
            return Ok(CALM);
        }
        // Base any change on a fresh query, not on the member loop's last observation.
        let Some(primary) = self.postgres.query_primary().await else {
            return Ok(AFTER_FAILURE);
        };
        if !server.is_of(epoch, &primary) {
            return Ok(Duration::ZERO);
        }
        let step = self.step(server, &primary);
        let delay = self.take(server, step, &primary).await;
        self.publish(server);
        delay
    }

    /// The member loop's latest report, if PostgreSQL is a primary.
    fn looked(&mut self) -> Option<(MemberReport, Primary)> {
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

    fn forget(&self, memory: &mut Option<Memory>) {
        if memory.take().is_some() {
            self.kept.send_replace(Kept::default());
        }
    }

    /// Starts tracking a server process that is new to this daemon, by reading back its quorum.
    async fn begin(&self, epoch: Epoch, primary: &Primary) -> Result<Memory, postgres::Error> {
        if !self.is_waited_for() {
            sleep(CLIENTS_FIRST).await;
        }
        let given = self.postgres.rule_given().await?;
        Ok(Memory {
            kept: Kept {
                epoch,
                started_unix_ms: primary.started_unix_ms,
                given: given.rule,
                ..Kept::default()
            },
            reloaded_unix_ms: Some(given.loaded_unix_ms),
            canary_waited: false,
            set_at: Instant::now(),
            ended_at: Instant::now(),
            nudged_at: Instant::now(),
            asked_at: None,
            suspects: Vec::new(),
            suspected_at: Instant::now(),
            said: String::new(),
        })
    }

    /// Whether commits wait for a standby, or may do so soon.
    fn is_waited_for(&self) -> bool {
        let applied = self.store.state();
        let state = &applied.state;
        state.settings.mode != Mode::Async || state.live_rules.iter().any(|rule| rule.k > 0)
    }

    fn step(&self, server: &Memory, primary: &Primary) -> SetterStep {
        let applied = self.store.state();
        rule_step(&SetterView {
            state: &applied.state,
            epoch: server.kept.epoch,
            confirmed_newest: self.lease.newest_rule(server.kept.epoch),
            primary,
            given: server.kept.given,
            reloaded_unix_ms: server.reloaded_unix_ms,
            canary_waited: server.canary_waited,
        })
    }

    async fn take(
        &self,
        server: &mut Memory,
        step: SetterStep,
        primary: &Primary,
    ) -> Result<Duration, postgres::Error> {
        server.say(&step);
        if !matches!(step, SetterStep::Foreign { .. }) {
            server.suspects.clear();
        }
        match step {
            SetterStep::Rest { .. } => return Ok(CALM),
            SetterStep::AwaitRenewal => return Ok(self.ask_for_renewal(server)),
            SetterStep::SetFence => {
                server.canary_waited = false;
                self.postgres.set_fence().await?;
            }
            SetterStep::Canary => {
                server.canary_waited = self.postgres.canary_waits(CANARY_LIMIT).await?;
                if !server.canary_waited {
                    tracing::warn!(
                        "a test commit did not wait: not all backends have reloaded \
                     synchronous_standby_names yet"
                    );
                }
            }
            SetterStep::Set { rule, text } => {
                server.kept.proven = None;
                self.postgres.set_rule(rule, &text).await?;
                let given = self.postgres.rule_given().await?;
                server.kept.given = given.rule;
                server.reloaded_unix_ms = Some(given.loaded_unix_ms);
                server.canary_waited = false;
                server.set_at = Instant::now();
                server.ended_at = server.set_at;
                self.nudge(server).await;
            }
            SetterStep::AwaitWalsenders { names } => {
                self.await_walsenders(server, &names, primary).await?;
            }
            SetterStep::Prove { rule } => {
                // Use the same observation: its WAL senders were read before its flush position.
                server.kept.proven = Some(Proven {
                    rule,
                    x: primary.flushed,
                });
                self.nudge(server).await;
                return Ok(CALM);
            }
            SetterStep::Foreign { names, pids } => {
                self.end_strangers(server, &names, pids).await?;
                return Ok(AFTER_FAILURE);
            }
            SetterStep::Overridden => {
                let names = self.postgres.take_foreign_settings().await?;
                if names.is_empty() {
                    // The server was reloading its configuration between the two queries.
                    return Ok(AFTER_FAILURE);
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
        Ok(BRISK)
    }

    /// Terminates foreign WAL senders. A connection that is starting or ending may briefly appear
    /// without its slot, so it must look foreign over several iterations and again at termination.
    async fn end_strangers(
        &self,
        server: &mut Memory,
        names: &[String],
        pids: Vec<i32>,
    ) -> Result<(), postgres::Error> {
        if server.suspects != pids {
            server.suspects = pids;
            server.suspected_at = Instant::now();
        } else if server.suspected_at.elapsed() >= SUSPECTED_FOR {
            let ended = self.postgres.end_strangers(&server.suspects).await?;
            if ended > 0 {
                tracing::error!(
                    names = names.join(", "),
                    "terminated a replication connection that counted as a synchronous \
                     standby but belongs to no member"
                );
                self.findings.add_strangers(ended);
            }
            server.suspects.clear();
        }
        Ok(())
    }

    /// Waits for WAL senders to adopt the new quorum and terminates slow ones. Only those started
    /// before the reload matter; a newer one has it and shows that in its first reply.
    async fn await_walsenders(
        &self,
        server: &mut Memory,
        names: &[String],
        primary: &Primary,
    ) -> Result<(), postgres::Error> {
        let is_old = |sender: &&Sender| {
            names.contains(&sender.application_name)
                && Some(sender.started_unix_ms) <= server.reloaded_unix_ms
        };
        let old = primary.senders.iter().filter(is_old);
        let names: Vec<String> = old.map(|sender| sender.application_name.clone()).collect();
        if names.is_empty() {
            return Ok(());
        }
        if server.set_at.elapsed() > END_LIMIT {
            let why = format!(
                "WAL senders that do not exit are blocking a sync quorum change: {}",
                names.join(", ")
            );
            tracing::warn!("{why}");
            return self.postgres.kill(&why).await;
        }
        if server.ended_at.elapsed() > TAKE_LIMIT {
            tracing::info!(
                names = names.join(", "),
                "terminating WAL senders that still use an older sync quorum"
            );
            self.postgres.end_walsenders(&names).await?;
            server.ended_at = Instant::now();
        }
        Ok(())
    }

    /// Requests an early lease renewal; the leader's answer wakes this task.
    fn ask_for_renewal(&self, server: &mut Memory) -> Duration {
        let is_due = server.asked_at.is_none_or(|at| at.elapsed() >= RENEW_EVERY);
        if is_due {
            server.asked_at = Some(Instant::now());
            self.lease.renew_soon();
        }
        RENEW_EVERY
    }

    /// Writes a commit if needed: a standby shows that it streams by replaying WAL newer than its
    /// connection.
    async fn nudge_for_proof(&self, server: &mut Memory, report: &MemberReport) {
        let wants = report
            .sync
            .as_ref()
            .is_some_and(|sync| sync.wants_a_commit());
        if wants && server.nudged_at.elapsed() >= NUDGE_EVERY {
            self.nudge(server).await;
        }
    }

    async fn nudge(&self, server: &mut Memory) {
        server.nudged_at = Instant::now();
        // The commit's WAL would put the old primary ahead of the switchover target.
        let applied = self.store.state();
        let mut open = applied.state.open_requests().into_iter();
        if open.any(|request| request.kind.moves_primary()) {
            return;
        }
        if let Err(error) = self.postgres.nudge().await {
            tracing::debug!(%error, "could not write a test commit");
        }
    }

    /// Publishes only changes, because each one wakes the member loop.
    fn publish(&self, server: &Memory) {
        self.kept.send_if_modified(|published| {
            let has_changed = *published != server.kept;
            if has_changed {
                published.clone_from(&server.kept);
            }
            has_changed
        });
    }
}

impl Memory {
    fn is_of(&self, epoch: Epoch, primary: &Primary) -> bool {
        self.kept.epoch == epoch && self.kept.started_unix_ms == primary.started_unix_ms
    }

    fn say(&mut self, step: &SetterStep) {
        let description = format!("{step:?}");
        if self.said == description {
            return;
        }
        match step {
            // Logged when the step is executed.
            SetterStep::Foreign { .. } | SetterStep::Overridden | SetterStep::Poisoned { .. } => {}
            SetterStep::Rest { why } => {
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
            SetterStep::Prove { rule } => {
                tracing::info!(quorum = rule.0, "the sync quorum is in effect");
            }
        }
        self.said = description;
    }
}

/// Whether the primary has standbys and none of them acknowledges in time.
fn all_are_late(report: &MemberReport) -> bool {
    let standbys = report.sync.iter().flat_map(|sync| &sync.standbys);
    standbys.map(|standby| standby.late_for_ms.is_some()).min() == Some(true)
}

/// Whether the step needs no work or is already done.
fn is_settled(server: &Memory, step: &SetterStep) -> bool {
    let is_proven = |rule| server.kept.proven.is_some_and(|proven| proven.rule == rule);
    match step {
        SetterStep::Rest { .. } => true,
        SetterStep::Prove { rule } => is_proven(*rule),
        // A verified quorum stays verified: later connections never see an older one.
        SetterStep::AwaitWalsenders { .. } if is_proven(server.kept.given) => true,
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
