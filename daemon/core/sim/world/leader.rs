//! The leader loop and the leader's side of the lease: confirmation rounds and the verdicts of
//! `decide_cluster`.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use cluster_core::base::lease::{BootTime, LeaderVote};
use cluster_core::cluster::pacing::{LEADER_INTERVAL, is_significant_change, leader_may_idle};
use cluster_core::features::sites::leader::may_renew;
use cluster_core::{
    ClusterState, ClusterView, Command, Epoch, MemberReport, NodeId, ReceivedReport, RuleVerdict,
    Verdict, VoterChange, decide_cluster,
};

use crate::faults::mutant::Mutant;
use crate::world::network::{MS, Message, Micros};
use crate::world::{Round, TICK, World};

/// The wall clock of every leader at the start of a simulation, in Unix milliseconds.
pub const WALL_UNIX_MS: u64 = 1_795_000_000_000;

/// Decision interval of an idle leader.
const IDLE_INTERVAL: Micros = LEADER_INTERVAL.as_micros() as Micros;
/// Decision interval while an operation is in progress. The daemon does not wait at all.
const BUSY_INTERVAL: Micros = 40 * MS;

impl World {
    /// Whether the node leads and has applied an entry of its own under the current vote.
    pub fn is_ready_leader(&self, node: usize) -> bool {
        let host = &self.nodes[node];
        host.raft
            .leading
            .is_some_and(|vote| host.leader_state.granter.is_ready(vote))
    }

    /// Returns the leader that an operator would reach now.
    pub fn ready_leader(&self) -> Option<usize> {
        (0..self.nodes.len())
            .filter(|node| self.is_responsive(*node) && self.is_ready_leader(*node))
            .max_by_key(|node| self.nodes[*node].raft.leading)
    }

    /// Proposes an operator's command. Returns false if there is no leader.
    pub fn operator(&mut self, command: Command) -> bool {
        let leader = self.ready_leader();
        leader.is_some_and(|leader| self.propose(leader, command).is_some())
    }

    /// Handles a renewal request. The confirmation round must begin after the request arrives.
    pub fn on_renewal_request(
        &mut self,
        node: usize,
        from: usize,
        start: u32,
        epoch: Epoch,
        sent: BootTime,
    ) {
        let Some(vote) = self.nodes[node].raft.leading else {
            return;
        };
        if !self.nodes[node].leader_state.granter.is_ready(vote)
            || !may_renew(self.state_of(node), &self.site_view(node))
        {
            return;
        }
        let skips_quorum = self.mutant == Mutant::LeaderAnswersAlone;
        if self.is_silent(node) && !skips_quorum {
            return;
        }
        self.next_round += 1;
        let id = self.next_round;
        let acknowledged = 1 << node;
        let round = Round {
            id,
            vote,
            from,
            start,
            epoch,
            sent,
            begun: self.now,
            acknowledged,
        };
        if skips_quorum || self.is_majority(acknowledged) {
            self.answer_renewal(node, &round);
            return;
        }
        self.nodes[node]
            .leader_state
            .rounds
            .retain(|round| round.id + 24 > id);
        self.nodes[node].leader_state.rounds.push(round);
        for other in 0..self.nodes.len() {
            if other != node && self.is_voter(other) {
                self.send(
                    node,
                    other,
                    Message::Round {
                        from: node,
                        vote,
                        round: id,
                    },
                );
            }
        }
    }

    pub fn on_round_request(&mut self, node: usize, from: usize, vote: LeaderVote, round: u64) {
        if self.real_raft.is_some() {
            if self.acknowledges_round(node, vote) {
                self.acknowledge(node, from, vote, round);
            }
            return;
        }
        let raft = &mut self.nodes[node].raft;
        if raft.is_wiped || raft.ballot > Some(vote) {
            return;
        }
        if raft.leading.is_some_and(|own| own != vote) {
            raft.leading = None;
            self.nodes[node].leader_state.granter.follow();
        }
        let raft = &mut self.nodes[node].raft;
        raft.ballot = Some(vote);
        raft.last_leader_contact = self.now;
        raft.leader = Some(from);
        self.acknowledge(node, from, vote, round);
    }

    fn acknowledge(&mut self, node: usize, leader: usize, vote: LeaderVote, round: u64) {
        let from = node;
        self.send(node, leader, Message::RoundAck { from, vote, round });
    }

    pub fn on_round_ack(&mut self, node: usize, from: usize, vote: LeaderVote, round: u64) {
        if self.nodes[node].raft.leading != Some(vote) {
            return;
        }
        let rounds = &mut self.nodes[node].leader_state.rounds;
        let Some(index) = rounds
            .iter()
            .position(|known| known.id == round && known.vote == vote)
        else {
            return;
        };
        rounds[index].acknowledged |= 1 << from;
        let mask = rounds[index].acknowledged;
        if self.is_majority(mask) {
            let round = self.nodes[node].leader_state.rounds.swap_remove(index);
            let raft = &mut self.nodes[node].raft;
            raft.quorum_at = raft.quorum_at.max(round.begun);
            self.answer_renewal(node, &round);
        }
    }

    /// Answers a renewal after its round has succeeded. Checking readiness and the grant, recording
    /// the confirmation and replying are atomic with respect to applying entries.
    fn answer_renewal(&mut self, node: usize, round: &Round) {
        let now = self.local(node);
        let state = Rc::clone(self.state_of(node));
        let granter = &mut self.nodes[node].leader_state.granter;
        granter.advance_to(now, TICK);
        if !granter.is_ready(round.vote) {
            return;
        }
        let is_still_granted = state.granted().is_some_and(|epoch_state| {
            epoch_state.epoch == round.epoch && epoch_state.holder == self.names[round.from]
        });
        let (start, epoch, sent) = (round.start, round.epoch, round.sent);
        let answer = if is_still_granted {
            let lease = state.settings.times().lease;
            granter.confirm(lease);
            Message::Renewed {
                start,
                epoch,
                sent,
                lease,
                newest: state.last_quorum,
            }
        } else {
            Message::Refused { start, epoch }
        };
        self.send(node, round.from, answer);
    }

    pub fn on_report(&mut self, node: usize, _from: usize, report: MemberReport) {
        if self.nodes[node].raft.leading.is_none() {
            return;
        }
        let now = self.local(node);
        let leader_state = &mut self.nodes[node].leader_state;
        let name = report.member.clone();
        let is_known = match leader_state.reports.get_mut(&name) {
            Some(seen) => {
                let is_known = !is_significant_change(&seen.report, &report);
                seen.report = report.into();
                is_known
            }
            None => {
                let age = Duration::ZERO;
                leader_state
                    .reports
                    .insert(name.clone(), ReceivedReport::new(report, age));
                false
            }
        };
        leader_state.arrived.insert(name, now);
        if !is_known {
            leader_state.next_decision = leader_state.next_decision.min(self.now);
        }
    }

    /// Runs one iteration of the leader loop.
    pub fn leader_turn(&mut self, node: usize) {
        let Some(vote) = self.nodes[node].raft.leading else {
            return;
        };
        if !self.nodes[node].leader_state.granter.is_ready(vote) {
            return;
        }
        let now = self.local(node);
        // Only one proposal is in flight, so that the next decision sees its outcome.
        if let Some((entry_id, since)) = self.nodes[node].leader_state.deciding {
            let raft = &self.nodes[node].raft;
            let is_applied = raft.log[..raft.applied]
                .iter()
                .rev()
                .take(8)
                .any(|p| *p == entry_id);
            if !is_applied && now.since(since) < Duration::from_secs(1) {
                return;
            }
            self.nodes[node].leader_state.deciding = None;
        }
        let is_due = self.nodes[node].leader_state.next_decision <= self.now;
        if !is_due {
            return;
        }
        self.nodes[node].leader_state.next_decision =
            self.now + self.random.between(5 * MS, 40 * MS);
        // Decide only after recent contact with a quorum.
        let times = self.times_of(node);
        let quiet = self.now - self.nodes[node].raft.quorum_at;
        if quiet > 2 * times.heartbeat.as_micros() as u64 + 40 * MS {
            return;
        }
        let decided = self.decide_as_leader(node, now);
        if matches!(decided.verdict, Verdict::Pass | Verdict::Wait(_)) {
            let rest = if leader_may_idle(self.state_of(node)) {
                self.until_suspect(node, times.suspect_after())
            } else {
                // Every change wakes the loop, except the expiry of a lease.
                let left = self.nodes[node]
                    .leader_state
                    .granter
                    .wait_left()
                    .as_micros() as Micros;
                match left {
                    1..BUSY_INTERVAL => left,
                    _ => self.random.between(BUSY_INTERVAL, 2 * BUSY_INTERVAL),
                }
            };
            self.nodes[node].leader_state.next_decision = self.now + rest;
        }
        self.execute_verdict(node, decided, now);
    }

    /// Returns the idle delay, shortened so that the loop wakes when the primary becomes suspect.
    fn until_suspect(&self, node: usize, suspect_after: Duration) -> Micros {
        if self.state_of(node).granted().is_none() {
            return IDLE_INTERVAL;
        }
        let silent_for = self.nodes[node].leader_state.granter.base_age();
        match suspect_after.checked_sub(silent_for) {
            Some(left) => (left.as_micros() as Micros).clamp(5 * MS, IDLE_INTERVAL),
            None => IDLE_INTERVAL / 4,
        }
    }

    fn decide_as_leader(&mut self, node: usize, now: BootTime) -> RuleVerdict {
        let applied_state = Rc::clone(self.state_of(node));
        self.note_ages(node, &applied_state, now);
        let state = self.mutated_state(node, &applied_state);
        let verdict = self.with_view(node, &state, decide_cluster);
        self.check_paused(&state, &verdict);
        verdict
    }

    /// Evaluates `query` on the view of the leader, if there is one with a quorum.
    pub fn query_leader<T>(&mut self, query: impl FnOnce(&ClusterView) -> T) -> Option<T> {
        let node = self.ready_leader().filter(|node| !self.is_silent(*node))?;
        let state = Rc::clone(self.state_of(node));
        self.note_ages(node, &state, self.local(node));
        Some(self.with_view(node, &state, query))
    }

    fn with_view<T>(
        &self,
        node: usize,
        state: &ClusterState,
        query: impl FnOnce(&ClusterView) -> T,
    ) -> T {
        let now = self.local(node);
        let learners: Vec<(NodeId, bool)> = self
            .log
            .learners
            .iter()
            .map(|id| (*id, self.has_caught_up(node, *id)))
            .collect();
        let leader_state = &self.nodes[node].leader_state;
        let no_requests = BTreeMap::new();
        let observed = ClusterView {
            is_called_by_quorum: self.is_called_by_majority(node),
            learners: &learners,
            // Commands are stamped with time 0, from which the deadline of a drill counts.
            wall_unix_ms: Some(match self.injected_drills {
                Some(_) => self.now / MS,
                None => WALL_UNIX_MS + self.now / MS,
            }),
            site: self.site_view(node),
            ..ClusterView::settled(
                self.nodes[node].id,
                state,
                &leader_state.reports,
                &self.log.voters,
                &no_requests,
            )
        };
        leader_state
            .memory
            .with_view(observed, &leader_state.granter, now, |view| {
                let mut view = view.clone();
                view.lease_waited_out |= self.mutant == Mutant::GrantWithoutWaiting;
                if self.mutant == Mutant::DeafLeaderAccuses {
                    (view.listening_for, view.renewing_for) = (Duration::MAX, Duration::MAX);
                }
                query(&view)
            })
    }

    fn note_ages(&mut self, node: usize, state: &ClusterState, now: BootTime) {
        let quiet = Duration::from_micros(self.now - self.nodes[node].raft.quorum_at);
        let quorum_age = self.is_called_by_majority(node).then_some(quiet);
        let leader_state = &mut self.nodes[node].leader_state;
        for (name, seen) in &mut leader_state.reports {
            seen.age = leader_state
                .arrived
                .get(name)
                .map_or(Duration::ZERO, |at| now.since(*at));
        }
        leader_state.memory.observe(
            state,
            &leader_state.reports,
            &leader_state.granter,
            quorum_age,
            now,
        );
    }

    fn has_caught_up(&self, leader: usize, id: NodeId) -> bool {
        let committed = self.nodes[leader].raft.committed;
        self.nodes
            .iter()
            .any(|host| host.id == id && !host.raft.is_wiped && host.raft.log.len() >= committed)
    }

    fn execute_verdict(&mut self, node: usize, decided: RuleVerdict, now: BootTime) {
        let code = decided.reason().code();
        self.coverage.count("rule", decided.rule);
        self.coverage.count("reason", code);
        if self.nodes[node].leader_state.last_verdict != code {
            self.nodes[node].leader_state.last_verdict = code;
            let text = match &decided.verdict {
                Verdict::Pass => "is idle".to_owned(),
                Verdict::Wait(_) => format!("waits [{code}]"),
                Verdict::Propose(command, _) => {
                    format!(
                        "proposes {} [{code}]",
                        crate::world::actions::describe_command(command)
                    )
                }
                Verdict::Voters(change, _) => match change {
                    VoterChange::AddLearner { node, .. } => format!("adds learner {node} [{code}]"),
                    VoterChange::Swap { old, new } => {
                        format!("swaps voter {old} for {new} [{code}]")
                    }
                    VoterChange::Add(node) => format!("adds voter {node} [{code}]"),
                    VoterChange::Remove(node) => format!("removes {node} [{code}]"),
                },
                Verdict::Elect(member, _) => format!("asks {member} to lead [{code}]"),
            };
            self.trace_member(node, || format!("as leader {text}"));
        }
        match decided.verdict {
            Verdict::Pass | Verdict::Wait(_) => {}
            Verdict::Propose(command, _) => self.propose_decided(node, *command, now),
            Verdict::Voters(change, _) => self.change_voters(node, &change),
            Verdict::Elect(member, _) => {
                self.nodes[node].leader_state.memory.elect_asked = Some(now);
                if let Some(to) = self.index_of(&member) {
                    self.send(node, to, Message::Elect);
                }
            }
        }
    }

    fn propose_decided(&mut self, node: usize, command: Command, now: BootTime) {
        if self.mutant == Mutant::NobodyTakesOver && matches!(command, Command::Grant(_)) {
            let is_first = self.log.newest().latest_epoch.is_none();
            if !is_first {
                return;
            }
        }
        if let Some(entry_id) = self.propose(node, command) {
            self.nodes[node].leader_state.deciding = Some((entry_id, now));
            self.heartbeat(node);
        }
    }

    /// Applies a membership change, which needs a majority of both the old and the new voters.
    fn change_voters(&mut self, node: usize, change: &VoterChange) {
        if self.real_raft.is_some() {
            self.change_voters_of_openraft(node, change);
            return;
        }
        let reached = |world: &World, voters: &[NodeId]| {
            let count = (0..world.nodes.len())
                .filter(|other| {
                    voters.contains(&world.nodes[*other].id)
                        && !world.nodes[*other].raft.is_wiped
                        && world.is_responsive(*other)
                        && world.network.both_ways(node, *other)
                        && world.nodes[*other].raft.ballot <= world.nodes[node].raft.ballot
                })
                .count();
            count * 2 > voters.len()
        };
        let old = self.log.voters.clone();
        let next: Vec<NodeId> = match change {
            VoterChange::AddLearner { node: id, .. } => {
                if reached(self, &old) && !self.log.learners.contains(id) {
                    self.log.learners.push(*id);
                }
                return;
            }
            VoterChange::Swap { old: removed, new } => {
                let swapped = |id: &NodeId| if id == removed { *new } else { *id };
                old.iter().map(swapped).collect()
            }
            VoterChange::Add(new) => old.iter().chain([new]).copied().collect(),
            VoterChange::Remove(removed) => {
                old.iter().copied().filter(|id| id != removed).collect()
            }
        };
        if reached(self, &old) && reached(self, &next) {
            if let VoterChange::Remove(removed) = change {
                self.log.learners.retain(|id| id != removed);
            }
            self.log.learners.retain(|id| !next.contains(id));
            self.log.voters = next;
            self.coverage.count("world", "voter swapped");
        }
    }
}
