//! An abstract Raft with openraft's behavior: durable votes (term, node), logs that a later leader
//! overwrites, a leader that does not step down while isolated, and one that resumes its term after
//! a restart.
//!
//! An append to a follower is a single step. Only lease renewal, where the order within a round
//! matters, is modelled as messages.

use std::rc::Rc;

use cluster_core::base::lease::{LeaderVote, LeaseTimes};
use cluster_core::cluster::command::COMMAND_VERSION;
use cluster_core::cluster::{feature_version, invariants};
use cluster_core::features::failover::callers::{Callers, call_timeout};
use cluster_core::features::history::entry::HistoryEntry;
use cluster_core::{
    Applied, ClusterState, Command, NodeId, Rejected, Request, RequestKind, StampedCommand,
};

use crate::faults::mutant::{Mutant, apply_as};
use crate::world::World;
use crate::world::network::Micros;

/// A log entry. The logs of all nodes refer to entries in a shared arena.
#[derive(Clone, Debug)]
pub struct Entry {
    pub vote: LeaderVote,
    pub stamp: Rc<StampedCommand>,
}

/// A member's Raft state.
#[derive(Clone, Debug, Default)]
pub struct RaftNode {
    /// Durable: the highest vote granted or accepted.
    pub ballot: Option<LeaderVote>,
    /// Durable: indexes into the arena.
    pub log: Vec<u32>,
    /// The node is not part of the group until it is added again.
    pub is_wiped: bool,
    pub leading: Option<LeaderVote>,
    pub committed: usize,
    pub applied: usize,
    pub leader: Option<usize>,
    pub last_leader_contact: Micros,
    pub election_timeout: Micros,
    /// With openraft: when the node last knew a leader.
    pub led_at: Micros,
    /// With openraft: the end of the current backoff period, and whether elections are suspended
    /// during it.
    pub backoff: (Micros, bool),
    pub quorum_at: Micros,
    /// When a leader without a quorum sends its next heartbeat.
    pub next_window: Micros,
    pub next_beat: Micros,
    /// Arena index of the entry that makes this leader ready.
    pub noop: Option<u32>,
    pub highest_term: u64,
    pub callers: Callers,
    /// Until then, a leader that has yielded neither sends heartbeats nor starts an election.
    pub yields_until: Micros,
}

/// The committed log, and the cluster state after each entry.
#[derive(Debug, Default)]
pub struct CommittedLog {
    /// The log index of `states[0]`, which is a snapshot after a quorum recovery.
    pub base: u64,
    pub arena: Vec<Entry>,
    pub committed: Vec<u32>,
    /// `states[n]` is the cluster state after `n` entries.
    pub states: Vec<Rc<ClusterState>>,
    pub outcomes: Vec<Result<Applied, Rejected>>,
    /// An independently applied copy, to check that `apply` is deterministic (S1).
    pub shadow: ClusterState,
    /// History entries pruned from the states, oldest first.
    pub history: Vec<HistoryEntry>,
    pub voters: Vec<NodeId>,
    pub learners: Vec<NodeId>,
}

impl CommittedLog {
    pub fn newest(&self) -> &Rc<ClusterState> {
        self.states.last().expect("the initial state always exists")
    }

    pub fn new_entry(&mut self, vote: LeaderVote, command: Command) -> u32 {
        let stamp = StampedCommand {
            version: COMMAND_VERSION,
            at_unix_ms: 0,
            command,
        };
        self.arena.push(Entry {
            vote,
            stamp: Rc::new(stamp),
        });
        (self.arena.len() - 1) as u32
    }

    /// Applies the next committed entry and returns any violations.
    fn commit(&mut self, entry_id: u32, mutant: Mutant) -> Vec<String> {
        let index = self.base + self.committed.len() as u64 + 1;
        let stamp = Rc::clone(&self.arena[entry_id as usize].stamp);
        let mut next = ClusterState::clone(self.newest());
        let outcome = apply_as(mutant, &mut next, index, &stamp);
        let again = apply_as(mutant, &mut self.shadow, index, &stamp);
        let mut violations: Vec<String> = invariants::check(&next)
            .into_iter()
            .map(|text| format!("S2 S9: {text}"))
            .collect();
        if again != outcome || self.shadow != next {
            violations.push(format!("S1: apply is not deterministic at index {index}"));
        }
        if outcome.is_err() && next != **self.newest() {
            violations.push(format!(
                "S1: a rejected command changed the cluster state at index {index}"
            ));
        }
        self.prune(&mut next);
        self.committed.push(entry_id);
        self.states.push(Rc::new(next));
        self.outcomes.push(outcome);
        violations
    }

    /// Prunes what no decision needs, to make states cheaper to copy: history before the oldest
    /// open request, ended requests and old settings revisions.
    fn prune(&mut self, next: &mut ClusterState) {
        let open = next.requests.values().filter(|request| request.is_open());
        let oldest = open.map(|request| request.index).min();
        let is_old = |entry: &&HistoryEntry| oldest.is_none_or(|oldest| entry.index <= oldest);
        let old = next.history.iter().take_while(is_old).count();
        next.history.drain(..old);
        self.history.extend(self.shadow.history.drain(..old));
        // A rolling restart reads the outcomes of its own requests.
        let is_roll =
            |request: &Request| request.is_open() && request.kind == RequestKind::RestartPending;
        let is_rolling = next.requests.values().any(is_roll);
        for state in [next, &mut self.shadow] {
            state
                .requests
                .retain(|_, request| is_rolling || request.is_open() || request.is_repair());
            let revisions = state.settings_log.len();
            state.settings_log.drain(..revisions.saturating_sub(1));
        }
    }
}

impl World {
    pub fn is_voter(&self, node: usize) -> bool {
        self.log.voters.contains(&self.nodes[node].id) && !self.nodes[node].raft.is_wiped
    }

    /// Whether the bit mask `members` is a majority of the voters.
    pub fn is_majority(&self, members: u32) -> bool {
        let all = 0..self.nodes.len();
        let votes = all.filter(|node| members & (1 << node) != 0 && self.is_voter(*node));
        votes.count() * 2 > self.log.voters.len()
    }

    fn accept_vote(&mut self, node: usize, vote: LeaderVote) {
        let raft = &mut self.nodes[node].raft;
        raft.ballot = Some(vote);
        raft.highest_term = raft.highest_term.max(vote.term);
        if raft.leading.is_some_and(|own| own != vote) {
            raft.leading = None;
            self.nodes[node].leader_state.granter.follow();
        }
    }

    /// Starts an election on a follower whose election timeout has expired.
    pub fn check_election_timeout(&mut self, node: usize) {
        let raft = &self.nodes[node].raft;
        if raft.leading.is_some() || !self.is_voter(node) {
            return;
        }
        if self.real_raft.is_some() {
            self.allow_elections(node);
        } else if self.now.saturating_sub(raft.last_leader_contact) > raft.election_timeout
            && self.now >= raft.yields_until
            && self.is_called_by_majority(node)
        {
            self.campaign(node);
        }
    }

    /// Returns the timings of the preset that the node has applied.
    pub fn times_of(&self, node: usize) -> LeaseTimes {
        self.state_of(node).settings.times()
    }

    pub fn campaign(&mut self, node: usize) {
        if !self.is_voter(node) {
            return;
        }
        if let Some(real_raft) = &mut self.real_raft {
            real_raft.elect(node);
            return;
        }
        let times = self.times_of(node);
        let (min, max) = (
            times.election_min.as_micros(),
            times.election_max.as_micros(),
        );
        let timeout = self.random.between(min as u64, max as u64);
        let raft = &mut self.nodes[node].raft;
        raft.election_timeout = timeout;
        raft.last_leader_contact = self.now;
        raft.leading = None;
        raft.highest_term += 1;
        let vote = LeaderVote {
            term: raft.highest_term,
            node: self.nodes[node].id.0,
        };
        self.nodes[node].raft.ballot = Some(vote);
        let mine = self.last_log(node);
        let mut votes = 1 << node;
        for other in 0..self.nodes.len() {
            let is_reached = other != node
                && self.is_voter(other)
                && self.network.can_call(node, other)
                && self.is_responsive(other);
            if !is_reached {
                continue;
            }
            let is_better = self.last_log(other) > mine;
            let ballot = self.nodes[other].raft.ballot;
            if ballot < Some(vote) && !is_better {
                self.accept_vote(other, vote);
                self.nodes[other].raft.last_leader_contact = self.now;
                if self.network.is_up(other, node) {
                    votes |= 1 << other;
                }
            } else if is_better && self.nodes[other].raft.leading.is_some() && ballot < Some(vote) {
                // A leader steps down on seeing a higher vote, even if it rejects the candidate.
                self.nodes[other].raft.leading = None;
                self.nodes[other].leader_state.granter.follow();
            }
            let term = self.nodes[other].raft.highest_term.max(vote.term);
            self.nodes[other].raft.highest_term = term;
            if self.network.is_up(other, node) {
                let raft = &mut self.nodes[node].raft;
                raft.highest_term = raft.highest_term.max(term);
            }
        }
        if self.is_majority(votes) {
            self.become_leader(node, vote);
        }
    }

    fn last_log(&self, node: usize) -> (Option<LeaderVote>, usize) {
        let log = &self.nodes[node].raft.log;
        (
            log.last()
                .map(|entry_id| self.log.arena[*entry_id as usize].vote),
            log.len(),
        )
    }

    /// Makes the node the leader under `vote`, after an election or a restart.
    pub fn become_leader(&mut self, node: usize, vote: LeaderVote) {
        let noop = Command::Noop {
            by: self.nodes[node].id,
            start: String::new(),
        };
        let entry_id = self.log.new_entry(vote, noop);
        let lease = self.state_of(node).longest_lease();
        let now = self.local(node);
        let raft = &mut self.nodes[node].raft;
        raft.leading = Some(vote);
        raft.leader = Some(node);
        raft.noop = Some(entry_id);
        raft.callers = Callers::default();
        raft.quorum_at = self.now;
        raft.next_beat = self.now;
        let leader_state = &mut self.nodes[node].leader_state;
        leader_state.forget();
        leader_state.granter.advance_to(now, crate::world::TICK);
        if !self.mutant.new_leader_does_not_wait() {
            leader_state.granter.lead(vote, lease);
        } else {
            leader_state.granter.lead(vote, std::time::Duration::ZERO);
        }
        leader_state.memory.lead(&leader_state.granter, now);
        self.append_to_leader(node, entry_id);
        self.coverage.count("world", "election won");
        self.trace_member(node, || format!("leads term {}", vote.term));
    }

    /// Appends a command to the leader's log and returns its arena index.
    pub fn propose(&mut self, node: usize, command: Command) -> Option<u32> {
        let vote = self.nodes[node].raft.leading?;
        let command = self.mutated_command(node, command)?;
        let reports = &self.nodes[node].leader_state.reports;
        feature_version::check(command.feature_version(), self.state_of(node), reports).ok()?;
        let entry_id = self.log.new_entry(vote, command);
        self.append_to_leader(node, entry_id);
        self.nodes[node].raft.next_beat = self.now;
        Some(entry_id)
    }

    /// Appends an entry to the leader's log.
    fn append_to_leader(&mut self, node: usize, entry_id: u32) {
        match &mut self.real_raft {
            Some(real_raft) => real_raft.write(node, entry_id),
            None => self.nodes[node].raft.log.push(entry_id),
        }
    }

    /// Whether the leader has had no quorum contact for so long that it sends only occasional
    /// heartbeats.
    pub fn is_silent(&self, node: usize) -> bool {
        let quiet = self.now.saturating_sub(self.nodes[node].raft.quorum_at);
        self.now < self.nodes[node].raft.yields_until
            || quiet > 2 * self.times_of(node).election_max.as_micros() as u64
    }

    /// Whether a silent leader's next heartbeat, which probes for the quorum, is due.
    pub fn is_probe_due(&mut self, node: usize, every: Micros) -> bool {
        let raft = &mut self.nodes[node].raft;
        let has_just_begun = raft.next_window <= raft.quorum_at;
        let is_due = !has_just_begun && raft.next_window <= self.now;
        if has_just_begun || is_due {
            raft.next_window = self.now + every;
        }
        is_due
    }

    /// Sends a heartbeat: appends to all reachable nodes and commits what a quorum has.
    pub fn heartbeat(&mut self, node: usize) {
        let Some(vote) = self.nodes[node].raft.leading else {
            return;
        };
        let times = self.times_of(node);
        self.nodes[node].raft.next_beat = self.now + times.heartbeat.as_micros() as u64;
        let every = 2 * times.election().as_micros() as Micros;
        if self.real_raft.is_some() {
            self.update_silence(node, every);
            return;
        }
        if self.now < self.nodes[node].raft.yields_until {
            return;
        }
        if self.is_silent(node) && !self.is_probe_due(node, every) {
            self.coverage
                .count("world", "a leader without a quorum went silent");
            return;
        }
        let mut acknowledged = 1 << node;
        for other in 0..self.nodes.len() {
            if other == node || !self.network.can_call(node, other) || !self.is_responsive(other) {
                continue;
            }
            if self.nodes[other].raft.is_wiped && !self.is_known_learner(other) {
                continue;
            }
            if self.nodes[other].raft.ballot > Some(vote) {
                if self.network.is_up(other, node) {
                    self.nodes[node].raft.leading = None;
                    self.nodes[node].leader_state.granter.follow();
                    let term = self.nodes[other].raft.highest_term;
                    let raft = &mut self.nodes[node].raft;
                    raft.highest_term = raft.highest_term.max(term);
                    return;
                }
                continue;
            }
            self.append(node, other, vote);
            if self.network.is_up(other, node) {
                acknowledged |= 1 << other;
            }
        }
        if self.is_majority(acknowledged) {
            self.nodes[node].raft.quorum_at = self.now;
            self.commit_all(node);
        }
        if !self.network.blocked_calls.is_empty() {
            self.yield_if_unreachable(node, acknowledged);
        }
    }

    /// Whether a majority calls the node. A voter calls its leader, or everyone if it has none. The
    /// model applies this pre-vote only while calls are blocked, and otherwise allows more elections.
    pub fn is_called_by_majority(&self, node: usize) -> bool {
        if self.network.blocked_calls.is_empty() {
            return true;
        }
        let timeout = self.times_of(node).election_min.as_micros() as Micros;
        let calls = |other: &usize| {
            let raft = &self.nodes[*other].raft;
            let is_probing =
                raft.leading.is_none() && self.now > raft.last_leader_contact + timeout;
            let has_reason = *other == node || is_probing || raft.leader == Some(node);
            has_reason && self.network.can_call(*other, node)
        };
        self.is_majority(
            (0..self.nodes.len())
                .filter(calls)
                .map(|other| 1 << other)
                .sum(),
        )
    }

    /// Blocks one daemon's calls to another, which have worked until now.
    pub fn block_calls(&mut self, from: usize, to: usize) {
        self.record_contact(to, from);
        self.network.blocked_calls.push((from, to));
    }

    /// A follower that acknowledges its leader also calls it, unless that is blocked.
    fn record_contact(&mut self, leader: usize, follower: usize) {
        let (id, times, now) = (
            self.nodes[follower].id.0,
            self.times_of(leader),
            self.local(leader),
        );
        let callers = &mut self.nodes[leader].raft.callers;
        callers.acknowledged(id, &times, now);
        if !self.network.blocks_calls(follower, leader) {
            callers.called(id, now);
        }
    }

    fn yield_if_unreachable(&mut self, node: usize, acknowledged: u32) {
        for other in (0..self.nodes.len()).filter(|other| acknowledged & (1 << other) != 0) {
            self.record_contact(node, other);
        }
        let (state, times, now) = (self.state_of(node), self.times_of(node), self.local(node));
        let holder = state
            .granted()
            .and_then(|epoch| state.members.get(&epoch.holder));
        let (own, holder) = (self.nodes[node].id.0, holder.map(|member| member.node.0));
        let voters = [self.log.voters.iter().map(|voter| voter.0).collect()];
        let raft = &mut self.nodes[node].raft;
        if let Some(reason) =
            raft.callers
                .reason_to_yield(own, &voters, holder, call_timeout(&times), now)
        {
            raft.callers.forget_followers();
            raft.yields_until = self.now + 2 * times.election().as_micros() as Micros;
            // The first heartbeat afterwards is sent at once.
            raft.next_window = raft.yields_until;
            self.trace_member(node, || format!("yields leadership [{reason:?}]"));
        }
    }

    /// A wiped node can rejoin only as a learner under its new ID.
    fn is_known_learner(&self, node: usize) -> bool {
        self.log.learners.contains(&self.nodes[node].id)
    }

    fn append(&mut self, leader: usize, other: usize, vote: LeaderVote) {
        self.accept_vote(other, vote);
        let committed = self.nodes[leader].raft.committed;
        let (from, to) = pair(&mut self.nodes, leader, other);
        // Fast path: arena indexes are unique, so logs with the same last entry are equal.
        let ends = |raft: &RaftNode| (raft.log.len(), raft.log.last().copied());
        if ends(&to.raft) != ends(&from.raft) {
            let both = from.raft.log.iter().zip(&to.raft.log);
            let keep = both.take_while(|(a, b)| a == b).count();
            to.raft.log.truncate(keep);
            to.raft.log.extend_from_slice(&from.raft.log[keep..]);
        }
        to.raft.is_wiped = false;
        to.raft.last_leader_contact = self.now;
        to.raft.leader = Some(leader);
        to.raft.committed = to.raft.committed.max(committed);
        if to.daemon.current_from.is_none() {
            to.daemon.current_from = Some(committed);
        }
    }

    fn commit_all(&mut self, node: usize) {
        let log = &self.nodes[node].raft.log;
        let all = log.len();
        if !log.starts_with(&self.log.committed) {
            self.violated("S1: a leader lacks a committed entry");
            return;
        }
        let new = log[self.log.committed.len()..].to_vec();
        for entry_id in new {
            self.commit(entry_id);
        }
        self.nodes[node].raft.committed = all;
    }

    /// Commits an entry for the first time.
    pub fn commit(&mut self, entry_id: u32) {
        for violations in self.log.commit(entry_id, self.mutant) {
            self.violated(&violations);
        }
        self.on_committed(entry_id);
    }
}

/// Returns mutable references to two different items.
pub fn pair<T>(items: &mut [T], left: usize, right: usize) -> (&mut T, &mut T) {
    if left < right {
        let (head, tail) = items.split_at_mut(right);
        (&mut head[left], &mut tail[0])
    } else {
        let (head, tail) = items.split_at_mut(left);
        (&mut tail[0], &mut head[right])
    }
}
