//! The periodic Raft task. It advances the lease granter's clock, tracks vote changes, makes a new
//! leader ready, sends or suspends heartbeats, and enables elections after startup.

use std::sync::Arc;
use std::time::Duration;

use cluster_core::base::lease::LeaderVote;
use cluster_core::{Command, NodeId};
use clusterd_guard::mutants::{self, Mutant};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep_until};

use super::node::Shared;
use super::pre_vote::PreVote;
use crate::raft::results::Role;
use crate::raft::transport::check_quorum::QuorumAction;
use crate::sys::timers;

/// The tick interval of a leader that is not ready or has suspended heartbeats.
const TICK: Duration = Duration::from_millis(50);
/// The maximum tick interval of a ready leader.
const READY_TICK: Duration = Duration::from_millis(130);
/// The tick interval of a follower. It has no lease clock to advance, and a vote change wakes it.
const IDLE_TICK: Duration = Duration::from_millis(500);

/// The state of the periodic task.
pub(crate) struct Ticker {
    shared: Arc<Shared>,
    /// The boot id and a random number, which identify this process in its no-op entries.
    start: String,
    /// Elections are disabled until this time, because openraft forgets its timers on restart.
    elect_from: Option<Instant>,
    becoming_ready: Option<(LeaderVote, JoinHandle<()>)>,
    pre_vote: PreVote,
    started: Instant,
    was_leading: bool,
}

impl Ticker {
    pub fn new(shared: Arc<Shared>, start: String, elect_from: Option<Instant>) -> Ticker {
        Ticker {
            shared,
            start,
            elect_from,
            becoming_ready: None,
            pre_vote: PreVote::default(),
            started: Instant::now(),
            was_leading: false,
        }
    }

    pub async fn run(mut self) {
        let mut next = Instant::now() + TICK;
        let mut server_metrics = self.shared.raft.server_metrics();
        let mut is_running = true;
        while is_running {
            // A role change or a committed no-op is handled without waiting for the next tick.
            tokio::select! {
                () = sleep_until(next) => {}
                () = self.shared.wake.notified() => {}
                changed = server_metrics.changed() => is_running = changed.is_ok(),
            }
            next = self.tick().await;
        }
        self.fail_if_stopped();
    }

    fn fail_if_stopped(&self) {
        let metrics = self.shared.raft.metrics();
        let stopped = metrics
            .borrow()
            .running_state
            .as_ref()
            .err()
            .map(ToString::to_string);
        if let Some(cause) = stopped {
            self.shared
                .failure
                .fail(&format!("Raft has stopped: {cause}"));
        }
    }

    /// Runs one tick and returns when the next is due.
    async fn tick(&mut self) -> Instant {
        self.fail_if_stopped();
        let now = Instant::now();
        self.allow_elections(now);
        let (mut role, leading) = self.shared.observe(now);
        role.is_ready = {
            let mut inner = self.shared.machine.lock();
            inner.advance_clock();
            match leading {
                Some(vote) => {
                    let lease = inner.state.longest_lease();
                    inner.granter.lead(vote, lease);
                    if mutants::is_on(Mutant::ReadyWithoutAnEntry) {
                        inner.granter.ready(vote, lease);
                    }
                    inner.granter.is_ready(vote)
                }
                None => {
                    inner.granter.follow();
                    false
                }
            }
        };
        if let Some(vote) = leading
            && !role.is_ready
        {
            self.become_ready(vote);
        }
        self.check_quorum(leading.is_some(), role.quorum_ack_age, now)
            .await;
        self.yield_if_unreachable(leading.is_some(), now);
        self.abstain_if_deposed(leading.is_some(), now);
        role.is_silent = self.shared.quorum_monitor.is_suspended();
        role.is_unreachable = self.pre_vote.is_unreachable();
        let is_voter = role.is_voter;
        let interval = match leading {
            Some(_) if !role.is_silent => {
                let until_due = self.send_heartbeat_if_due(now).await;
                until_due.min(if role.is_ready { READY_TICK } else { TICK })
            }
            Some(_) | None => TICK,
        };
        self.shared.role.send_if_modified(|known| {
            let age = role.quorum_ack_age;
            let before = std::mem::replace(known, role);
            before
                != Role {
                    quorum_ack_age: before.quorum_ack_age,
                    ..known.clone()
                }
                || before.quorum_ack_age.is_some() != age.is_some()
        });
        if leading.is_some() {
            self.pre_vote.reset(&self.shared, now);
            if !is_voter {
                // A leader that was removed from the group steps down on openraft's next tick.
                self.shared.raft.runtime_config().tick(true);
            }
        }
        self.shared.probe_leader_unless_reporting();
        if leading.is_some() || self.elect_from.is_some() {
            return now + interval;
        }
        timers::after(self.run_pre_vote(now).await)
    }

    /// Runs the pre-vote check and returns the time until the next tick.
    async fn run_pre_vote(&mut self, now: Instant) -> Duration {
        let last_contact = self
            .shared
            .last_leader_contact
            .borrow()
            .unwrap_or(self.started);
        let step = self
            .pre_vote
            .tick(&self.shared, last_contact, IDLE_TICK, now);
        let silent_for = step.await;
        let until_silent = self.shared.times.election_max.saturating_sub(silent_for);
        until_silent.clamp(TICK, IDLE_TICK)
    }

    /// Ends the startup delay, after which the pre-vote check controls elections.
    fn allow_elections(&mut self, now: Instant) {
        let Some(from) = self.elect_from else { return };
        let has_leader_contact = self.shared.last_leader_contact.borrow().is_some();
        if has_leader_contact || now >= from {
            self.elect_from = None;
        }
    }

    /// Commits a no-op entry from this process under `vote`, one attempt at a time.
    fn become_ready(&mut self, vote: LeaderVote) {
        if let Some((under, attempt)) = &self.becoming_ready
            && *under == vote
            && !attempt.is_finished()
        {
            return;
        }
        let shared = Arc::clone(&self.shared);
        let command = Command::Noop {
            by: NodeId(vote.node),
            start: self.start.clone(),
        };
        let attempt = tokio::spawn(async move {
            let limit = shared.times.election() + shared.quorum_monitor.latency.allowance();
            match shared.write(command, limit).await {
                Ok((log_id, _)) => {
                    // The entry's leader id proves which vote it was written under.
                    let leader = log_id.leader_id;
                    let written_under = LeaderVote {
                        term: leader.term,
                        node: leader.node_id,
                    };
                    let mut inner = shared.machine.lock();
                    let lease = inner.state.longest_lease();
                    inner.granter.ready(written_under, lease);
                    shared.wake.notify_one();
                }
                Err(error) => {
                    tracing::debug!(%error, term = vote.term, "new Raft leader could not commit its first entry yet");
                    tokio::time::sleep(shared.times.heartbeat).await;
                }
            }
        });
        if let Some((_, abandoned)) = self.becoming_ready.replace((vote, attempt)) {
            abandoned.abort();
        }
    }

    /// Sends a heartbeat if one is due, and returns the time until the next.
    async fn send_heartbeat_if_due(&self, now: Instant) -> Duration {
        let interval = self.shared.times.heartbeat * 3 / 2;
        let until_due = self.shared.heartbeats.time_until_due(interval, now);
        if !until_due.is_zero() {
            return until_due;
        }
        self.shared.send_due_heartbeat(now).await;
        interval
    }

    fn yield_if_unreachable(&mut self, is_leading: bool, now: Instant) {
        let monitor = &self.shared.quorum_monitor;
        if !is_leading || monitor.is_suspended() {
            monitor.callers().forget_followers();
        } else if let Some(unreachable_for) = self.shared.reason_to_yield() {
            tracing::warn!(
                reason = "leader-unreachable",
                ?unreachable_for,
                "members answer this Raft leader but do not call it; yielding leadership (check \
                 that they can connect to this member's gRPC port)"
            );
            monitor.suspend(now);
            self.pre_vote
                .abstain_until(now + self.shared.times.election() * 2);
        }
    }

    /// A chosen successor cannot win its first election among five voters, because the followers
    /// still trust this leader. It would itself win the next one, as its timers have long expired.
    fn abstain_if_deposed(&mut self, is_leading: bool, now: Instant) {
        let was_leading = std::mem::replace(&mut self.was_leading, is_leading);
        if was_leading && !is_leading && self.shared.prefers_another_leader() {
            self.pre_vote
                .abstain_until(now + self.shared.times.election());
        }
    }

    async fn check_quorum(&self, is_leading: bool, age: Option<Duration>, now: Instant) {
        let action = if is_leading {
            let vote = self.shared.raft.metrics().borrow().vote;
            self.shared.quorum_monitor.lead(vote, age, now)
        } else {
            self.shared.quorum_monitor.follow()
        };
        match action {
            QuorumAction::Keep => {}
            QuorumAction::Suspend => {
                tracing::warn!(
                    reason = "no-quorum",
                    age_ms = age.map_or(0, |age| age.as_millis()),
                    "Raft leader lost its quorum; suspending heartbeats so that another \
                     leader can be elected"
                );
            }
            QuorumAction::OpenWindow => self.shared.send_heartbeat().await,
            QuorumAction::Resume => tracing::info!("Raft heartbeats are no longer suspended"),
        }
    }
}
