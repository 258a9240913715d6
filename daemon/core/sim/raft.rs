//! An abstract Raft with openraft's habits: durable ballots (term, node), logs that a later leader
//! overwrites, a leader that stays one for itself while isolated, and one that resumes its term
//! after a restart.
//!
//! Not message by message: an append to a follower is one step. The lease path, where order within
//! a round matters, is messages in `world.rs`.

use std::rc::Rc;
use std::time::Duration;

use cluster_core::change::command::COMMAND_VERSION;
use cluster_core::change::{Applied, Command, Rejected, Stamp, invariants};
use cluster_core::model::lease::{LeaderVote, LeaseTimes, Preset};
use cluster_core::model::state::HistoryEntry;
use cluster_core::model::{ClusterState, NodeId, Request, RequestKind};

use crate::mistakes::{Mutant, apply_as};
use crate::network::Micros;
use crate::world::World;

/// One log entry, wherever it lies.
#[derive(Clone, Debug)]
pub struct Entry {
    pub vote: LeaderVote,
    pub stamp: Rc<Stamp>,
}

/// One member's part in Raft.
#[derive(Clone, Debug, Default)]
pub struct RaftNode {
    /// Durable: the highest vote granted or obeyed.
    pub ballot: Option<LeaderVote>,
    /// Durable: places in the arena.
    pub log: Vec<u32>,
    /// Wiped: belongs to nobody until it was added again.
    pub is_wiped: bool,
    pub leading: Option<LeaderVote>,
    pub committed: usize,
    pub applied: usize,
    pub leader: Option<usize>,
    pub last_heard: Micros,
    pub patience: Micros,
    /// With openraft: when it last knew a leader.
    pub led_at: Micros,
    /// With openraft: until when it rests, or does not, after long without a leader.
    pub rest: (Micros, bool),
    pub quorum_at: Micros,
    /// When a silent leader sends one heartbeat again.
    pub next_window: Micros,
    pub next_beat: Micros,
    /// Place in the arena of the entry that makes this leader ready.
    pub noop: Option<u32>,
    pub highest_term: u64,
}

/// The log as it was committed, and the truth after every entry.
#[derive(Debug, Default)]
pub struct Truth {
    pub arena: Vec<Entry>,
    pub committed: Vec<u32>,
    /// `states[n]` is the truth after `n` entries.
    pub states: Vec<Rc<ClusterState>>,
    pub outcomes: Vec<Result<Applied, Rejected>>,
    /// A second copy, applied on its own: property S1.
    pub shadow: ClusterState,
    /// What was put aside of the truths' own history, oldest first.
    pub history: Vec<HistoryEntry>,
    pub voters: Vec<NodeId>,
    pub learners: Vec<NodeId>,
}

impl Truth {
    pub fn newest(&self) -> &Rc<ClusterState> {
        self.states
            .last()
            .expect("the state before the first entry is always there")
    }

    pub fn new_entry(&mut self, vote: LeaderVote, command: Command) -> u32 {
        let stamp = Stamp {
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

    /// Applies one more committed entry. Returns what is broken.
    fn commit(&mut self, place: u32, mutant: Mutant) -> Vec<String> {
        let index = self.committed.len() as u64 + 1;
        let stamp = Rc::clone(&self.arena[place as usize].stamp);
        let mut next = ClusterState::clone(self.newest());
        let outcome = apply_as(mutant, &mut next, index, &stamp);
        let again = apply_as(mutant, &mut self.shadow, index, &stamp);
        let mut broken: Vec<String> = invariants::check(&next)
            .into_iter()
            .map(|text| format!("S2 S9: {text}"))
            .collect();
        if again != outcome || self.shadow != next {
            broken.push(format!("S1: apply gave two answers at index {index}"));
        }
        if outcome.is_err() && next != **self.newest() {
            broken.push(format!(
                "S1: a rejected command changed the truth at index {index}"
            ));
        }
        self.put_aside(&mut next);
        self.committed.push(place);
        self.states.push(Rc::new(next));
        self.outcomes.push(outcome);
        broken
    }

    /// What no decision can ask for any more would be copied with every truth: the history from before the
    /// oldest open request, requests that have ended, settings of before.
    fn put_aside(&mut self, next: &mut ClusterState) {
        let open = next.requests.values().filter(|request| request.is_open());
        let oldest = open.map(|request| request.index).min();
        let is_old = |entry: &&HistoryEntry| oldest.is_none_or(|oldest| entry.index <= oldest);
        let old = next.history.iter().take_while(is_old).count();
        next.history.drain(..old);
        self.history.extend(self.shadow.history.drain(..old));
        // A roll looks at what it has asked for.
        let is_roll = |it: &Request| it.is_open() && it.kind == RequestKind::RestartPending;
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
        self.truth.voters.contains(&self.nodes[node].id) && !self.nodes[node].raft.is_wiped
    }

    /// Members, as bits, are a majority of the voters.
    pub fn is_majority(&self, members: u32) -> bool {
        let all = 0..self.nodes.len();
        let votes = all.filter(|node| members & (1 << node) != 0 && self.is_voter(*node));
        votes.count() * 2 > self.truth.voters.len()
    }

    fn obey(&mut self, node: usize, vote: LeaderVote) {
        let raft = &mut self.nodes[node].raft;
        raft.ballot = Some(vote);
        raft.highest_term = raft.highest_term.max(vote.term);
        if raft.leading.is_some_and(|own| own != vote) {
            raft.leading = None;
            self.nodes[node].lead.granter.follow();
        }
    }

    /// A follower that has not heard a leader for long enough campaigns.
    pub fn mind_election(&mut self, node: usize) {
        let raft = &self.nodes[node].raft;
        if raft.leading.is_some() || !self.is_voter(node) {
            return;
        }
        if self.library.is_some() {
            self.allow_elections(node);
        } else if self.now.saturating_sub(raft.last_heard) > raft.patience {
            self.campaign(node);
        }
    }

    /// The times `node` goes by. Its Raft is a little slower than that of `lan`, as it was when the schedules under `cases`
    /// were found: they go as they went.
    pub fn times_of(&self, node: usize) -> LeaseTimes {
        let times = self.state_of(node).settings.times();
        if times != Preset::Lan.times() {
            return times;
        }
        LeaseTimes {
            heartbeat: Duration::from_millis(80),
            election_max: Duration::from_millis(400),
            ..times
        }
    }

    pub fn campaign(&mut self, node: usize) {
        if !self.is_voter(node) {
            return;
        }
        if let Some(library) = &mut self.library {
            library.elect(node);
            return;
        }
        let times = self.times_of(node);
        let (least, most) = (
            times.election_min.as_micros(),
            times.election_max.as_micros(),
        );
        let patience = self.random.between(least as u64, most as u64);
        let raft = &mut self.nodes[node].raft;
        raft.patience = patience;
        raft.last_heard = self.now;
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
                && self.network.is_up(node, other)
                && self.answers(other);
            if !is_reached {
                continue;
            }
            let is_better = self.last_log(other) > mine;
            let ballot = self.nodes[other].raft.ballot;
            if ballot < Some(vote) && !is_better {
                self.obey(other, vote);
                self.nodes[other].raft.last_heard = self.now;
                if self.network.is_up(other, node) {
                    votes |= 1 << other;
                }
            } else if is_better && self.nodes[other].raft.leading.is_some() && ballot < Some(vote) {
                // A leader that meets a higher vote steps down, also when it does not vote for it.
                self.nodes[other].raft.leading = None;
                self.nodes[other].lead.granter.follow();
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
                .map(|place| self.truth.arena[*place as usize].vote),
            log.len(),
        )
    }

    /// Leads under `vote` from now on, by election or by resuming after a restart.
    pub fn become_leader(&mut self, node: usize, vote: LeaderVote) {
        let noop = Command::Noop {
            by: self.nodes[node].id,
            start: String::new(),
        };
        let place = self.truth.new_entry(vote, noop);
        let lease = self.state_of(node).longest_lease();
        let now = self.local(node);
        let raft = &mut self.nodes[node].raft;
        raft.leading = Some(vote);
        raft.leader = Some(node);
        raft.noop = Some(place);
        raft.quorum_at = self.now;
        raft.next_beat = self.now;
        let lead = &mut self.nodes[node].lead;
        lead.forget();
        lead.granter.pass(now, crate::world::TICK);
        if !self.mutant.new_leader_does_not_wait() {
            lead.granter.lead(vote, lease);
        } else {
            lead.granter.lead(vote, std::time::Duration::ZERO);
        }
        let stamp = lead.granter.stamp();
        lead.led_since = stamp;
        self.enter(node, place);
        self.coverage.count("world", "election won");
        self.say(node, || format!("leads term {}", vote.term));
    }

    /// Appends at the leader; it commits when a quorum has it. Returns its place.
    pub fn propose(&mut self, node: usize, command: Command) -> Option<u32> {
        let vote = self.nodes[node].raft.leading?;
        let place = self.truth.new_entry(vote, command);
        self.enter(node, place);
        self.nodes[node].raft.next_beat = self.now;
        Some(place)
    }

    /// The leader's log has one entry more.
    fn enter(&mut self, node: usize, place: u32) {
        match &mut self.library {
            Some(library) => library.write(node, place),
            None => self.nodes[node].raft.log.push(place),
        }
    }

    /// It has not heard a quorum for long: nothing goes out but a heartbeat now and then.
    pub fn is_silent(&self, node: usize) -> bool {
        let quiet = self.now.saturating_sub(self.nodes[node].raft.quorum_at);
        quiet > 2 * self.times_of(node).election_max.as_micros() as u64
    }

    /// That heartbeat is due: it finds out whether the quorum is back.
    pub fn opens_window(&mut self, node: usize, every: Micros) -> bool {
        let raft = &mut self.nodes[node].raft;
        let has_just_begun = raft.next_window <= raft.quorum_at;
        let is_due = !has_just_begun && raft.next_window <= self.now;
        if has_just_begun || is_due {
            raft.next_window = self.now + every;
        }
        is_due
    }

    /// One heartbeat: append to everybody reachable, commit what a quorum has.
    pub fn beat(&mut self, node: usize) {
        let Some(vote) = self.nodes[node].raft.leading else {
            return;
        };
        let times = self.times_of(node);
        self.nodes[node].raft.next_beat = self.now + times.heartbeat.as_micros() as u64;
        let every = 2 * times.election().as_micros() as Micros;
        if self.library.is_some() {
            self.mind_silence(node, every);
            return;
        }
        if self.is_silent(node) && !self.opens_window(node, every) {
            self.coverage
                .count("world", "a leader without a quorum went silent");
            return;
        }
        let mut acknowledged = 1 << node;
        for other in 0..self.nodes.len() {
            if other == node || !self.network.is_up(node, other) || !self.answers(other) {
                continue;
            }
            if self.nodes[other].raft.is_wiped && !self.is_known_learner(other) {
                continue;
            }
            if self.nodes[other].raft.ballot > Some(vote) {
                if self.network.is_up(other, node) {
                    self.nodes[node].raft.leading = None;
                    self.nodes[node].lead.granter.follow();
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
    }

    /// A wiped store has no id; only the one it gets anew lets it in.
    fn is_known_learner(&self, node: usize) -> bool {
        self.truth.learners.contains(&self.nodes[node].id)
    }

    fn append(&mut self, leader: usize, other: usize, vote: LeaderVote) {
        self.obey(other, vote);
        let committed = self.nodes[leader].raft.committed;
        let (from, to) = pair(&mut self.nodes, leader, other);
        // Mostly nothing is new. A place is given once: with the same last one the logs are the same.
        let ends = |raft: &RaftNode| (raft.log.len(), raft.log.last().copied());
        if ends(&to.raft) != ends(&from.raft) {
            let both = from.raft.log.iter().zip(&to.raft.log);
            let keep = both.take_while(|(a, b)| a == b).count();
            to.raft.log.truncate(keep);
            to.raft.log.extend_from_slice(&from.raft.log[keep..]);
        }
        to.raft.is_wiped = false;
        to.raft.last_heard = self.now;
        to.raft.leader = Some(leader);
        to.raft.committed = to.raft.committed.max(committed);
        if to.mind.current_from.is_none() {
            to.mind.current_from = Some(committed);
        }
    }

    fn commit_all(&mut self, node: usize) {
        let log = &self.nodes[node].raft.log;
        let all = log.len();
        if !log.starts_with(&self.truth.committed) {
            self.violated("S1: a leader lacks a committed entry");
            return;
        }
        let new = log[self.truth.committed.len()..].to_vec();
        for place in new {
            self.commit(place);
        }
        self.nodes[node].raft.committed = all;
    }

    /// An entry is committed for the first time.
    pub fn commit(&mut self, place: u32) {
        for broken in self.truth.commit(place, self.mutant) {
            self.violated(&broken);
        }
        self.committed_one(place);
    }
}

/// Two different items, both to be changed.
pub fn pair<T>(items: &mut [T], left: usize, right: usize) -> (&mut T, &mut T) {
    if left < right {
        let (head, tail) = items.split_at_mut(right);
        (&mut head[left], &mut tail[0])
    } else {
        let (head, tail) = items.split_at_mut(left);
        (&mut tail[0], &mut head[right])
    }
}
