//! A member's daemon and guard. The daemon applies the log, renews its lease and reports, and
//! leaves all decisions to `decide_member`.

use std::rc::Rc;
use std::time::Duration;

use cluster_core::base::member::Probe;
use cluster_core::base::postgres::Restartable;
use cluster_core::cluster::member_memory::{MemberMemory, Observed};
use cluster_core::cluster::outcome::{ActionOutcome, FailedAt};
use cluster_core::cluster::pacing::member_may_idle;
use cluster_core::cluster::report::LongOperation;
use cluster_core::cluster::view::ProcessSet;
use cluster_core::features::drills::state::DrillFault;
use cluster_core::features::failover::eligibility::promotion_blockers;
use cluster_core::features::failover::state::health::LoginFailure;
use cluster_core::{
    Action, ClusterState, Command, Health, MemberKind, MemberReport, MemberVerdict, MemberView,
    PostgresStatus, decide_member, wants_renewal,
};

use crate::faults::mutant::Mutant;
use crate::runner::labels;
use crate::world::network::{MS, Message, Micros, SECOND};
use crate::world::postgres::{Process, REMOTE, Upstream};
use crate::world::{DaemonState, Guard, LeaderState, TICK, World};

/// One observation of a member.
pub struct Observation {
    pub state: Rc<ClusterState>,
    pub postgres: PostgresStatus,
    pub set: ProcessSet,
    /// `None` if healthy. Boxed because it is large and usually absent.
    pub health: Option<Box<Health>>,
    pub busy: Option<LongOperation>,
}

/// Minimum and maximum interval of an idle member loop. These match the daemon's intervals with and
/// without client writes.
const IDLE_INTERVAL: (Micros, Micros) = (170 * MS, 430 * MS);
/// The interval while an operation is in progress. Changes of the server also wake the loop.
const BUSY_INTERVAL: (Micros, Micros) = (40 * MS, 90 * MS);

impl World {
    /// Runs one iteration of each of the daemon's loops.
    pub fn daemon_turn(&mut self, node: usize) {
        self.apply_committed(node);
        let now = self.local(node);
        self.nodes[node].leader_state.granter.advance_to(now, TICK);
        if self.nodes[node].raft.leading.is_some() {
            if self.nodes[node].raft.next_beat <= self.now {
                self.heartbeat(node);
            }
            self.apply_committed(node);
            self.leader_turn(node);
        } else {
            self.check_election_timeout(node);
        }
        if self.nodes[node].kind == MemberKind::Witness {
            self.decide_as_witness(node);
        } else {
            self.renew_lease(node);
            self.step_quorum_setter(node);
            self.advance_work(node);
            self.advance_action(node);
            let daemon = &self.nodes[node].daemon;
            let is_due = daemon.is_dirty || daemon.next_decision <= self.now;
            if self.is_responsive(node) && is_due && daemon.site.retries_at <= self.now {
                self.decide(node);
            }
            self.advance_operations(node);
            self.advance_drill(node);
        }
        if self.is_responsive(node) && self.nodes[node].daemon.next_report <= self.now {
            self.report(node);
        }
    }

    /// Applies committed entries, with an occasional lag.
    fn apply_committed(&mut self, node: usize) {
        let raft = &self.nodes[node].raft;
        let lags = raft.applied < raft.committed && self.random.chance(self.plan.apply_lag);
        if lags {
            return;
        }
        while self.nodes[node].raft.applied < self.nodes[node].raft.committed {
            let index = self.nodes[node].raft.applied;
            self.nodes[node].raft.applied += 1;
            self.nodes[node].daemon.is_dirty = true;
            self.nodes[node].leader_state.next_decision = self.now;
            self.on_applied(node, index);
        }
        let raft = &self.nodes[node].raft;
        let is_current = match self.nodes[node].daemon.current_from {
            Some(from) => raft.applied >= from,
            None => false,
        };
        let daemon = &mut self.nodes[node].daemon;
        daemon.is_current = daemon.is_current || is_current;
    }

    fn on_applied(&mut self, node: usize, index: usize) {
        let id = self.log.committed[index];
        let entry = self.log.arena[id as usize].clone();
        let is_done = self.log.outcomes[index].is_ok();
        let now = self.local(node);
        let state = Rc::clone(&self.log.states[index + 1]);
        let leader_state = &mut self.nodes[node].leader_state;
        leader_state.granter.advance_to(now, TICK);
        if is_done && matches!(entry.stamp.command, Command::Grant(_)) {
            leader_state.granter.granted();
        }
        if self.nodes[node].raft.noop == Some(id)
            && self.nodes[node].raft.leading == Some(entry.vote)
        {
            let waits = !self.mutant.new_leader_does_not_wait();
            let lease = if waits {
                state.longest_lease()
            } else {
                Duration::ZERO
            };
            self.nodes[node]
                .leader_state
                .granter
                .ready(entry.vote, lease);
            let applied = self.nodes[node].raft.applied;
            self.nodes[node].daemon.current_from.get_or_insert(applied);
        }
    }

    /// Observes the member, including its synchronous standbys.
    pub fn observe(&mut self, node: usize) -> Observation {
        let mut observation = self.observe_server(node);
        if let PostgresStatus::Primary(primary) = &mut observation.postgres {
            self.fill_primary(node, primary);
        }
        observation
    }

    /// Observes the member, without its synchronous standbys.
    fn observe_server(&mut self, node: usize) -> Observation {
        let probe_fails = self.random.chance(4) && !self.plan.has_reliable_probes;
        let host = &self.nodes[node];
        let is_marked = host.durable.marker.is_some();
        let mut postgres = host.postgres.status(self.now, &self.names);
        if probe_fails && host.postgres.runs() && !host.postgres.is_stalled() {
            postgres = PostgresStatus::Unknown {
                why: "no answer yet".to_owned(),
            };
        }
        if let (true, PostgresStatus::Standby(standby)) =
            (self.mutant.receivers_survive(), &mut postgres)
            && standby.follows.is_none()
        {
            standby.receiver = None;
        }
        if let (Mutant::ContinuesAfterCrash, PostgresStatus::Stopped(stopped)) =
            (self.mutant, &mut postgres)
        {
            stopped.restartable = Some(Restartable { has_unlogged: true });
        }
        if is_marked && !host.postgres.runs() {
            let why = "an interrupted step".to_owned();
            postgres = PostgresStatus::Unusable {
                why,
                clone_would_cure: true,
            };
        }
        let set = ProcessSet {
            is_empty: host.postgres.set_is_empty(),
            // The guard disarms when the last process exits.
            armed: host.guard.armed.filter(|_| host.postgres.runs()),
            has_foreign: host.postgres.is_foreign,
            guard_responds: true,
            suspends: host.has_freezer,
            is_suspended: host.postgres.is_suspended,
        };
        let probe = host.storage_stuck.map(|since| Probe {
            last_ok_age_ms: (self.now - since) / 1000,
            took_ms: 1,
            is_stuck: true,
            has_failed: false,
            progress_age_ms: host.postgres.impairments.storage_progresses.then_some(200),
        });
        let pending_restart = crate::world::restart::pending(&host.postgres);
        // The hosts with an even index can read the archive.
        let reads_archive = node.is_multiple_of(2);
        let impairments = &host.postgres.impairments;
        let age_ms = |since| (self.now - since) / 1000;
        let health = (probe.is_some()
            || impairments.promotion_takes > 0
            || impairments.logins_fail.is_some()
            || impairments.has_lock_queue.is_some()
            || impairments.database.is_some()
            || reads_archive
            || pending_restart.is_some()
            || host.missing_volume.is_some())
        .then(|| {
            let mut health = Box::<Health>::default();
            health.failover.reads_archive = reads_archive;
            health.failover.data_volume = probe;
            health.failover.is_advancing = impairments.promotion_takes > 0
                && matches!(&host.postgres.process, Process::Recovery(it) if it.promoting.is_some());
            health.failover.login_failure = impairments.logins_fail.map(|(since, starts)| LoginFailure {
                started_unix_ms: match &postgres {
                    PostgresStatus::Primary(_) => host.postgres.commits.as_ref().map(|it| it.started),
                    other => other.started_unix_ms(),
                },
                for_ms: age_ms(since),
                survived_restart: host.postgres.starts > starts,
            });
            let database = impairments.database.map(|it| ("shop".to_owned(), it));
            health.failover.suspect_databases.extend(database);
            health.failover.computed_age_ms = impairments.has_lock_queue.map(|_| 500);
            health.failover.commit = impairments.has_lock_queue.map(|since| Probe {
                last_ok_age_ms: age_ms(since),
                is_stuck: true,
                ..Probe::default()
            });
            health.failover.missing_volume = self.missing_volume(node);
            health.settings.pending_restart = pending_restart;
            health
        });
        let busy = host.daemon.work.as_ref().map(|work| LongOperation {
            detail: String::new(),
            with: work.as_str().to_owned(),
            for_ms: (self.now - work.since) / 1000,
            bytes: None,
        });
        let mut observation = Observation {
            state: Rc::clone(self.state_of(node)),
            postgres,
            set,
            health,
            busy,
        };
        self.observe_site(node, &mut observation);
        observation
    }

    fn observed<'a>(&'a self, node: usize, observation: &'a Observation) -> Observed<'a> {
        let host = &self.nodes[node];
        Observed {
            now: self.local(node),
            me: &host.name,
            is_witness: host.kind == MemberKind::Witness,
            state: &observation.state,
            state_is_current: host.daemon.is_current,
            durable: &host.durable,
            postgres: &observation.postgres,
            system_identifier: host
                .postgres
                .data
                .as_ref()
                .map(|data| data.system_identifier),
            major: host.major(),
            set: &observation.set,
            holder: &host.holder,
            health: observation.health.as_deref().unwrap_or(&self.good_health),
            busy: observation.busy.as_ref(),
            high_water: host
                .durable
                .incarnation
                .and_then(|it| host.flush_marks.of(it)),
            managed_fork: self.managed_fork(node),
            // Simulated servers have no configuration files.
            configured_upstream: None,
            clones_in_place: true,
            reports: &host.daemon.peers,
        }
    }

    /// Builds the core's view from an observation.
    pub fn view<'a>(&'a self, node: usize, observation: &'a Observation) -> MemberView<'a> {
        self.nodes[node]
            .daemon
            .memory
            .view(&self.observed(node, observation))
    }

    fn with_memory<T>(
        &mut self,
        node: usize,
        observation: &Observation,
        update: impl FnOnce(&mut MemberMemory, &Observed) -> T,
    ) -> T {
        let mut memory = std::mem::take(&mut self.nodes[node].daemon.memory);
        let result = update(&mut memory, &self.observed(node, observation));
        self.nodes[node].daemon.memory = memory;
        result
    }

    /// Tells the member loop what an action has found or achieved.
    pub fn record(&mut self, node: usize, outcome: ActionOutcome) {
        let now = self.local(node);
        self.nodes[node].daemon.memory.record(outcome, now);
    }

    /// Tells the member loop that an action has failed.
    pub fn record_failure(&mut self, node: usize, action: &Action) {
        let now = self.local(node);
        self.nodes[node]
            .daemon
            .memory
            .failed(action, FailedAt::Remote, String::new(), now);
    }

    fn remember(&mut self, node: usize, observation: &Observation) {
        if let Some(shortage) = self.nodes[node].shortage {
            self.record(node, ActionOutcome::NoSpace(shortage));
        }
        let daemon = &mut self.nodes[node].daemon;
        daemon
            .memory
            .releasing
            .take_if(|_| daemon.releasing_until <= self.now);
        let is_acting = daemon.action.is_some() || daemon.work.is_some();
        self.with_memory(node, observation, |memory, seen| {
            memory.observe(seen, is_acting, String::new)
        });
    }

    fn decide(&mut self, node: usize) {
        let observation = self.observe(node);
        let seen = labels::postgres(&observation.postgres);
        self.note_status(node, seen);
        self.remember(node, &observation);
        self.nodes[node].daemon.renews = wants_renewal(&self.view(node, &observation));
        if self.mutant == Mutant::ResumesOnOwnState && self.nodes[node].daemon.renews.is_some() {
            self.nodes[node].postgres.is_suspended = false;
        }
        self.cancel_work(node, &observation);
        // While an action is in progress, decide only if the action could be preempted.
        let is_primary = matches!(observation.postgres, PostgresStatus::Primary(_))
            || observation.set.is_suspended;
        let running = self.nodes[node]
            .daemon
            .action
            .as_ref()
            .map(|running| &running.action);
        if running.is_some_and(|running| !is_primary && !matches!(running, Action::Drain { .. })) {
            self.schedule_decision(node, BUSY_INTERVAL);
            return;
        }
        let verdict = self.with_memory(node, &observation, MemberMemory::decide);
        let may_rest = member_may_idle(&observation.state, Some(verdict.reason.code()));
        self.schedule_decision(
            node,
            if may_rest {
                IDLE_INTERVAL
            } else {
                BUSY_INTERVAL
            },
        );
        self.note_verdict(node, &verdict);
        self.check_volumes(node, &verdict.action);
        self.begin_action(node, verdict.action, is_primary);
    }

    /// Schedules the next iteration of the member loop, and wakes the sync quorum setter.
    fn schedule_decision(&mut self, node: usize, (min, max): (Micros, Micros)) {
        let pause = self.random.between(min, max);
        let host = &mut self.nodes[node];
        host.daemon.next_decision = self.now + pause;
        host.daemon.is_dirty = false;
        host.daemon.next_rule = host.daemon.next_rule.min(self.now);
        // The lease thread requests the stop on time, independently of the loop.
        let stop_soft = self.log.states[host.raft.applied]
            .settings
            .times()
            .stop_soft;
        let stop = host.clock.real(host.holder.valid_until.before(stop_soft));
        if stop > self.now {
            host.daemon.next_decision = host.daemon.next_decision.min(stop);
        }
    }

    /// Counts a change of the server's status since the last decision.
    fn note_status(&mut self, node: usize, seen: &'static str) {
        if seen == "unknown" {
            return;
        }
        let before = std::mem::replace(&mut self.nodes[node].daemon.last_seen, seen);
        if !before.is_empty() && before != seen {
            self.coverage.count_transition("postgres", before, seen);
        }
    }

    fn decide_as_witness(&mut self, node: usize) {
        if self.nodes[node].daemon.next_decision > self.now {
            return;
        }
        self.nodes[node].daemon.next_decision = self.now + SECOND;
        let observation = self.observe(node);
        let verdict = decide_member(&self.view(node, &observation));
        if verdict.action != Action::Idle {
            self.violated("a witness was given an action");
        }
        self.coverage.count("reason", verdict.reason.code());
    }

    fn note_verdict(&mut self, node: usize, verdict: &MemberVerdict) {
        let code = verdict.reason.code();
        self.coverage.count("reason", code);
        if self.nodes[node].daemon.last_reason != code {
            self.nodes[node].daemon.last_reason = code;
            self.trace_member(node, || match &verdict.action {
                Action::Idle => format!("waits [{code}]"),
                action => format!(
                    "{} [{code}]",
                    crate::world::actions::describe_action(action)
                ),
            });
        }
    }

    /// The lease thread: sends a renewal when one is due.
    fn renew_lease(&mut self, node: usize) {
        let daemon = &self.nodes[node].daemon;
        let Some(epoch) = daemon.renews.filter(|_| daemon.next_renewal <= self.now) else {
            return;
        };
        if self.has_drill_fault(node, DrillFault::StopRenewals) {
            return;
        }
        let renew = self.state_of(node).settings.times().renew;
        let (from, start, sent) = (node, self.nodes[node].start, self.local(node));
        self.nodes[node].daemon.next_renewal = self.now + renew.as_micros() as Micros;
        self.coverage.count("world", "renewal requested");
        if let Some(leader) = self.nodes[node].raft.leader {
            self.send(
                node,
                leader,
                Message::Renew {
                    from,
                    start,
                    epoch,
                    sent,
                },
            );
        }
    }

    /// Handles a message on a running daemon.
    pub fn receive(&mut self, node: usize, message: Message) {
        match message {
            Message::Renew {
                from,
                start,
                epoch,
                sent,
            } => {
                self.on_renewal_request(node, from, start, epoch, sent);
            }
            Message::Round { from, vote, round } => self.on_round_request(node, from, vote, round),
            Message::RoundAck { from, vote, round } => {
                self.on_round_ack(node, from, vote, round);
            }
            Message::Renewed {
                start,
                epoch,
                sent,
                lease,
                newest,
            } => {
                if self.nodes[node].start != start {
                    return;
                }
                let host = &mut self.nodes[node];
                if host.daemon.confirmed_newest.replace(newest) != Some(newest) {
                    host.daemon.next_rule = host.daemon.next_rule.min(self.now);
                }
                host.holder.confirmed(epoch, sent, lease);
                host.daemon.is_dirty |= host.daemon.last_reason == "waiting-for-lease";
                if host.holder.epoch == epoch {
                    self.extend_guard(node, epoch);
                }
            }
            Message::Refused { start, epoch } => {
                let host = &mut self.nodes[node];
                if host.start == start && host.holder.epoch == epoch {
                    host.holder.drop_lease();
                    host.daemon.is_dirty = true;
                    self.coverage.count("world", "renewal refused");
                }
            }
            Message::Report { from, report } => self.on_report(node, from, *report),
            Message::Submit { command } => {
                let is_ready = self.is_ready_leader(node);
                if is_ready {
                    self.propose(node, *command);
                }
            }
            Message::Elect => self.campaign(node),
        }
    }

    /// Advances PostgreSQL and the guard, which run without the daemon.
    pub fn advance_postgres(&mut self, node: usize) {
        if self.nodes[node].guard.armed.is_some() {
            self.run_guard(node);
        }
        let step = self.random.between(500, 30_000);
        let host = &mut self.nodes[node];
        let before = std::mem::discriminant(&host.postgres.process);
        let opened = host.postgres.advance(self.now, step);
        host.daemon.is_dirty |= before != std::mem::discriminant(&host.postgres.process);
        if let Some(timeline) = opened {
            self.nodes[node].daemon.is_dirty = true;
            if self.nodes[node].postgres.continues_in.is_none() {
                self.check_promotion(node, timeline);
            }
            self.begin_commits(node);
            self.trace_member(node, || {
                format!("PostgreSQL is out of recovery on timeline {timeline}")
            });
        }
    }

    /// Clients write to every open primary, and WAL receivers fetch from their upstream.
    pub fn stream_wal(&mut self) {
        for node in 0..self.nodes.len() {
            let host = &self.nodes[node];
            if !host.host_up || host.host_frozen || host.postgres.is_stalled() {
                continue;
            }
            if host
                .postgres
                .writable()
                .is_some_and(|writable| writable.is_open)
            {
                let bytes = self.random.below(self.plan.writes) * 8;
                self.check_write(node);
                if let Some(data) = &mut self.nodes[node].postgres.data {
                    data.end.0 += bytes;
                    if data.end.0 - data.redo.0 > 60_000 {
                        data.redo = data.end;
                    }
                }
            }
        }
        for node in 0..self.nodes.len() {
            self.receive_wal(node);
        }
        for node in 0..self.nodes.len() {
            let host = &self.nodes[node];
            if host.host_up && !host.host_frozen && !host.postgres.is_stalled() {
                self.advance_commits(node);
            }
        }
    }

    fn receive_wal(&mut self, node: usize) {
        let host = &self.nodes[node];
        if !host.host_up || host.host_frozen || host.postgres.is_stalled() {
            return;
        }
        let Process::Recovery(recovery) = &host.postgres.process else {
            return;
        };
        let Some(upstream) = recovery.receiver.or(recovery.follows) else {
            return;
        };
        if upstream.member == REMOTE {
            return self.receive_remote_wal(node, upstream);
        }
        // A WAL receiver starts only after the local WAL is replayed.
        let is_replaying = host
            .postgres
            .data
            .as_ref()
            .is_some_and(|data| recovery.is_slow(data, &host.postgres.impairments));
        let is_connected = !is_replaying
            && !host.postgres.impairments.is_rejected
            && self.can_stream(node, upstream);
        if !is_connected {
            if let Process::Recovery(recovery) = &mut self.nodes[node].postgres.process {
                recovery.is_streaming = false;
                // A WAL receiver that cannot connect exits and is started again.
                recovery.receiver = None;
            }
            return;
        }
        let is_slow = self.random.chance(200);
        let (source, host) = crate::world::raft::pair(&mut self.nodes, upstream.member, node);
        let (Some(source), Some(data)) = (&source.postgres.data, &mut host.postgres.data) else {
            return;
        };
        let Process::Recovery(recovery) = &mut host.postgres.process else {
            return;
        };
        let before = data.end;
        let is_detaching = recovery.follows.is_none();
        recovery.receiver.get_or_insert(upstream);
        recovery.is_streaming = true;
        if !is_slow {
            data.end = source.end;
            if data.history.len() != source.history.len() {
                data.history.clone_from(&source.history);
            }
        }
        let has_grown = before != data.end;
        recovery.received = Some(data.end);
        if data.end.0 - data.redo.0 > 60_000 && recovery.replayed.0 > data.redo.0 + 30_000 {
            data.redo = recovery.replayed;
        }
        if has_grown {
            if is_detaching {
                self.coverage.count("world", "received WAL while detaching");
            }
            self.check_received(node, upstream.epoch);
        }
        self.reply(node, upstream.member, upstream.epoch);
    }

    fn can_stream(&self, node: usize, upstream: Upstream) -> bool {
        let host = &self.nodes[upstream.member];
        let works = host.host_up
            && !host.host_frozen
            && !host.postgres.is_stalled()
            && (host.postgres.writable().is_some() || self.sends_as_standby(upstream.member))
            && !self.has_drill_fault(upstream.member, DrillFault::DropReplication)
            && self.network.both_ways(node, upstream.member);
        let (Some(mine), Some(theirs)) = (
            &self.nodes[node].postgres.data,
            &self.nodes[upstream.member].postgres.data,
        ) else {
            return false;
        };
        works && mine.is_prefix_of(theirs)
    }

    fn report(&mut self, node: usize) {
        let pause = self.random.between(120 * MS, 220 * MS);
        self.nodes[node].daemon.next_report = self.now + pause;
        let Some(leader) = self.nodes[node].raft.leader else {
            return;
        };
        let mut observation = self.observe(node);
        self.remember(node, &observation);
        let daemon = &self.nodes[node].daemon;
        let running = daemon.action.as_ref().map(|running| &running.action);
        let seal = daemon
            .memory
            .reported_seal(&self.observed(node, &observation), running);
        let retries = &daemon.memory.retries;
        let not_promotable = promotion_blockers(
            &self.view(node, &observation),
            retries,
            None,
            &Default::default(),
        );
        let mut health = observation
            .health
            .take()
            .map(|boxed| *boxed)
            .unwrap_or_default();
        self.add_limitations(node, &mut health);
        self.add_health(node, &observation.postgres, &mut health);
        self.add_site_health(node, &mut health);
        self.receive_reports(node, leader);
        health.scrubs.integrity = self.scrub(node, &observation.postgres);
        health.membership.feature_version =
            Some(cluster_core::cluster::feature_version::FEATURE_VERSION);
        let stopped = self.state_of(node).stopped_epoch();
        health.backups.final_archiving = stopped.map(|ended| (ended.epoch, true));
        health.restore.keeps_previous_data =
            self.nodes[node].durable.intact_previous_data().cloned();
        let host = &self.nodes[node];
        // A member that the leader cannot call probes all others.
        let probes = |other: &usize| {
            *other != node
                && !self.network.can_call(leader, *other)
                && self.is_responsive(*other)
                && self.network.can_call(*other, node)
        };
        health.failover.callers = (0..self.nodes.len())
            .filter(probes)
            .map(|it| self.names[it].clone())
            .collect();
        let refuses = |other: &usize| {
            let host = &self.nodes[*other];
            let is_running = host.host_up && !host.host_frozen;
            node == leader && is_running && !host.daemon_up && self.network.can_call(node, *other)
        };
        health.failover.refused_by = (0..self.nodes.len())
            .filter(refuses)
            .map(|it| self.names[it].clone())
            .collect();
        // Hosts with and without a service manager.
        health.failover.is_supervised = node.is_multiple_of(2);

        let mut report = Box::new(MemberReport {
            member: host.name.clone(),
            node: host.id,
            daemon_start: if self.has_backups || self.injected_drills.is_some() {
                host.start.to_string()
            } else {
                String::new()
            },
            version: String::new(),
            addresses: self.addresses(node),
            tags: host.tags.clone(),
            incarnation: host.durable.incarnation,
            system_identifier: host
                .postgres
                .data
                .as_ref()
                .map(|data| data.system_identifier),
            server_version: Some(host.major() * 10_000),
            postgres: observation.postgres,
            min_epoch: host.durable.min_epoch,
            used: host.durable.used,
            seal,
            set_is_empty: observation.set.is_empty,
            lease_left_ms: None,
            applied_index: self.applied_index(node),
            not_promotable,
            health,
            busy: observation.busy,
            hears: Vec::new(),
            drained: host.daemon.memory.drained.clone(),
            done_request: host.daemon.memory.done_request.clone(),
            sync: self.sync_report(node),
            checkpointed: host.durable.used,
            verdict: String::new(),
        });
        if let Some(seal) = &report.seal {
            self.check_seal(node, &seal.clone());
        }
        // Flush marks are a second line of defense, and would hide some mutants.
        if self.mutant == Mutant::None {
            self.exchange_flush_marks(node, leader, &mut report);
        }
        self.send(node, leader, Message::Report { from: node, report });
    }

    /// Copying the reports is slow, so it is done only while a decision reads them.
    fn receive_reports(&mut self, node: usize, leader: usize) {
        let host = &self.nodes[node];
        if host.scrubber.is_none()
            && self.nodes.iter().all(|node| node.missing_volume.is_none())
            && host.storage_stuck.is_none()
            && host.postgres.impairments.logins_fail.is_none()
            && host.postgres.impairments.has_lock_queue.is_none()
            && host.postgres.wedged_since.is_none()
            && host.shortage.is_none()
            && self.state_of(node).fast_forward.is_none()
            && !self.is_passive(node)
        {
            self.nodes[node].daemon.peers.clear();
        } else if self.is_responsive(leader) && self.network.both_ways(node, leader) {
            self.nodes[node].daemon.peers = self.nodes[leader].leader_state.reports.clone();
        }
    }

    fn exchange_flush_marks(&mut self, node: usize, leader: usize, report: &mut MemberReport) {
        let mut marks = std::mem::take(&mut self.nodes[node].flush_marks);
        marks.learn(report);
        if self.is_responsive(leader) && self.network.both_ways(node, leader) {
            for seen in self.nodes[leader].leader_state.reports.values() {
                marks.learn(&seen.report);
            }
        }
        if self.nodes[node].daemon.is_current {
            marks.prune(self.state_of(node));
        }
        report.health.flush_marks = marks.clone();
        self.nodes[node].flush_marks = marks;
    }

    /// Crashes the daemon. Durable state, the guard and PostgreSQL survive.
    pub fn crash_daemon(&mut self, node: usize) {
        self.trace_member(node, || "clusterd dies".to_owned());
        let keeps_tool = self.random.chance(500);
        let applied = self.nodes[node].raft.applied as u64;
        let rolled_back = self.random.below(4.min(applied + 1));
        let now = self.local(node);
        let host = &mut self.nodes[node];
        host.daemon_up = false;
        host.daemon_frozen = false;
        host.daemon = DaemonState::default();
        host.operations.reset_counters();
        host.inbox.clear();
        host.leader_state = LeaderState::new(now);
        host.raft.applied -= rolled_back as usize;
        host.raft.committed = host.raft.applied;
        host.raft.leader = None;
        host.raft.noop = None;
        host.raft.leading = None;
        host.postgres.tool_runs = host.postgres.tool_runs && keeps_tool;
        host.dies_after_steps = None;
        if let Some(real_raft) = &mut self.real_raft {
            host.raft.log.truncate(host.raft.applied);
            real_raft.stop(node);
        }
    }

    pub fn start_daemon(&mut self, node: usize) {
        if self.nodes[node].daemon_up || !self.nodes[node].host_up {
            return;
        }
        self.trace_member(node, || "clusterd starts".to_owned());
        let resumes = self.random.chance(500);
        let election = self.times_of(node).election_max.as_micros() as Micros;
        let now = self.local(node);
        let host = &mut self.nodes[node];
        host.daemon_up = true;
        host.start += 1;
        host.daemon = DaemonState::default();
        host.leader_state = LeaderState::new(now);
        host.raft.last_leader_contact = self.now;
        host.raft.election_timeout = 2 * election;
        host.holder = cluster_core::base::lease::Holder::default();
        if let Some(epoch) = host.guard.armed
            && host.guard.killed_epoch < epoch
            && !host.postgres.set_is_empty()
        {
            host.holder.epoch = epoch;
            host.holder.valid_until = host.guard.deadline;
        }
        self.fetch_archived_wal(node);
        let host = &mut self.nodes[node];
        if let Some(real_raft) = &mut self.real_raft {
            if !host.raft.is_wiped {
                let times = self.log.states[host.raft.applied].settings.times();
                real_raft.start(node, host.id, &times, host.raft.applied);
            }
            return;
        }
        let own = host.raft.ballot.filter(|vote| vote.node == host.id.0);
        // openraft resumes leadership of a term that the node had won.
        if let Some(vote) = own
            && resumes
            && host
                .raft
                .log
                .iter()
                .any(|entry_id| self.log.arena[*entry_id as usize].vote == vote)
        {
            self.coverage.count("world", "leader resumed its term");
            self.become_leader(node, vote);
        }
    }

    /// Crashes the host.
    pub fn crash_host(&mut self, node: usize) {
        if self.nodes[node].daemon_up {
            self.crash_daemon(node);
        }
        self.trace_member(node, || "host dies".to_owned());
        let lies = self.mutant == Mutant::DiskLies;
        let host = &mut self.nodes[node];
        if let (true, Process::Recovery(_), Some(data)) =
            (lies, &host.postgres.process, &mut host.postgres.data)
        {
            let begin = data
                .history
                .last()
                .map_or(cluster_core::Lsn::ZERO, |(_, begin)| *begin);
            data.end = cluster_core::Lsn(data.end.0.saturating_sub(20_000))
                .max(begin)
                .max(data.redo);
        }
        host.host_up = false;
        host.host_frozen = false;
        host.postgres.terminate();
        host.postgres.tool_runs = false;
        host.guard = Guard::default();
        host.storage_stuck = None;
    }

    pub fn start_host(&mut self, node: usize) {
        if self.nodes[node].host_up || self.nodes[node].is_absent {
            return;
        }
        let host = &mut self.nodes[node];
        host.host_up = true;
        host.clock.boot(self.now);
        host.guard_clock.boot(self.now);
        if self.random.chance(self.plan.damage) {
            // A damaged directory loses its data, so spare the last copy, and any copy that undoing
            // a restore may need.
            let may_lose = self.open_restore().is_none()
                && self.open_primary().is_some_and(|primary| primary != node);
            let clone_would_cure = may_lose && self.random.chance(500);
            self.coverage.count("fault", "directory unusable");
            self.nodes[node].postgres.unusable = Some(clone_would_cure);
        }
        self.start_daemon(node);
    }

    /// Resumes a frozen daemon or host.
    pub fn thaw(&mut self, node: usize, is_host: bool) {
        let stop_hard = self.state_of(node).settings.times().stop_hard.as_micros() as Micros;
        let host = &mut self.nodes[node];
        if is_host && host.host_frozen {
            host.host_frozen = false;
            host.thawed_until = self.now + stop_hard + 5 * MS;
        } else if !is_host {
            host.daemon_frozen = false;
        }
        let guard = &self.nodes[node].guard;
        if guard.armed.is_some() && self.local_of_guard(node) > guard.deadline {
            self.coverage.count("world", "thawed after its lease");
        }
        // The guard's timer fires first.
        self.run_guard(node);
        if !self.is_responsive(node) {
            return;
        }
        for message in std::mem::take(&mut self.nodes[node].inbox) {
            if self.is_responsive(node) {
                self.receive(node, message);
            }
        }
    }
}
