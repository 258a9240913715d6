//! Copies openraft's state into the world: leader, vote, committed entries and membership.

use cluster_core::change::Command;
use cluster_core::decide::VoterChange;
use cluster_core::model::NodeId;
use cluster_core::model::lease::LeaderVote;

use super::{Library, Standing};
use crate::network::{MS, Micros, Network};
use crate::world::World;

impl World {
    /// Initializes the Raft group and commits its first entry.
    pub fn form_on_openraft(&mut self, seed: u64, form: Command) {
        let count = self.nodes.len();
        let mut real_raft = Library::new(seed, &self.network, count, self.now);
        for node in 0..count {
            real_raft.start(node, self.nodes[node].id, &self.home.times(), 0);
        }
        real_raft.form(self.nodes.iter().map(|node| node.id.0).collect());
        self.library = Some(real_raft);
        let mut form = Some(form);
        while self.truth.newest().identity.is_none() {
            self.now += MS;
            self.follow_openraft();
            if self.nodes[0].raft.leading.is_some()
                && let Some(form) = form.take()
            {
                self.propose(0, form);
            }
        }
    }

    /// Runs openraft up to the current time and copies its state.
    pub fn follow_openraft(&mut self) {
        let network = self.network_of_daemons();
        let Some(real_raft) = &mut self.library else {
            return;
        };
        real_raft.run_until(self.now, &network);
        for node in 0..self.nodes.len() {
            if !self.answers(node) {
                continue;
            }
            self.take_committed(node);
            let real_raft = self.library.as_ref();
            if let Some(status) = real_raft.and_then(|raft| raft.standing(node)) {
                self.take_standing(node, &status);
            }
        }
    }

    /// Returns the network with the links of all unresponsive daemons cut.
    fn network_of_daemons(&self) -> Network {
        let mut network = self.network.clone();
        for node in (0..self.nodes.len()).filter(|node| !self.answers(*node)) {
            for other in 0..self.nodes.len() {
                network.set(node, other, false);
                network.set(other, node, false);
            }
        }
        network
    }

    /// The first node to apply an entry defines the committed log. All others must apply the same
    /// entry.
    fn take_committed(&mut self, node: usize) {
        let known = self.nodes[node].raft.committed;
        let new = self
            .library
            .as_ref()
            .map(|real_raft| real_raft.applied_after(node, known));
        for entry_id in new.into_iter().flatten() {
            let at = self.nodes[node].raft.committed;
            match self.truth.committed.get(at) {
                None => self.commit(entry_id),
                Some(other) if *other == entry_id => {}
                Some(_) => self.violated("S1: two members applied different entries"),
            }
            let raft = &mut self.nodes[node].raft;
            raft.log.push(entry_id);
            raft.committed += 1;
        }
    }

    fn take_standing(&mut self, node: usize, status: &Standing) {
        self.nodes[node].raft.ballot = Some(status.ballot);
        let leading = status.leads.then_some(status.ballot);
        if self.nodes[node].raft.leading != leading {
            self.nodes[node].raft.leading = None;
            self.nodes[node].lead.granter.follow();
            if let Some(vote) = leading {
                self.become_leader(node, vote);
            }
        }
        let leader = status.leader.and_then(|id| self.place_of(id));
        self.nodes[node].raft.leader = leader;
        if leading.is_some() {
            self.take_voters(status);
        }
        // The leader's first reply to a report carries its commit index.
        if let Some(leader) = leader.filter(|leader| *leader != node)
            && self.nodes[node].mind.current_from.is_none()
            && self.answers(leader)
            && self.network.both_ways(node, leader)
        {
            let committed = self.nodes[leader].raft.committed;
            self.nodes[node].mind.current_from = Some(committed);
        }
    }

    fn take_voters(&mut self, status: &Standing) {
        if self.truth.voters != status.voters {
            self.coverage.count("world", "voter swapped");
            self.truth.voters.clone_from(&status.voters);
        }
        self.truth.learners.clone_from(&status.learners);
    }

    fn place_of(&self, id: NodeId) -> Option<usize> {
        self.nodes.iter().position(|host| host.id == id)
    }

    /// Updates the leader's last quorum contact and silences it without one. openraft sends the
    /// heartbeats.
    pub fn mind_silence(&mut self, node: usize, every: Micros) {
        let (id, now) = (self.nodes[node].id, self.now);
        let real_raft = self.library.as_ref();
        let last_contact =
            real_raft.and_then(|real_raft| real_raft.heard_at(id, &self.truth.voters, now));
        let raft = &mut self.nodes[node].raft;
        raft.quorum_at = raft.quorum_at.max(last_contact.unwrap_or_default());
        let is_silent = self.is_silent(node) && !self.opens_window(node, every);
        if let Some(real_raft) = &mut self.library {
            real_raft.silence(id, is_silent);
        }
    }

    /// Allows elections only some time after a start and with a reachable majority. After a long
    /// time without a leader, nodes back off at random, as in the daemon.
    pub fn allow_elections(&mut self, node: usize) {
        let backs_off = self.rests(node);
        let raft = &self.nodes[node].raft;
        let is_settled = self.now.saturating_sub(raft.last_heard) > raft.patience;
        let reached = (0..self.nodes.len())
            .filter(|other| self.answers(*other) && self.network.both_ways(node, *other))
            .fold(0, |all, other| all | 1 << other);
        let may = is_settled && !backs_off && self.is_majority(reached);
        if let Some(real_raft) = &mut self.library {
            real_raft.may_elect(node, may);
        }
    }

    fn rests(&mut self, node: usize) -> bool {
        const STUCK: Micros = 8;
        const LONGEST_REST: u64 = 5;
        let timeout = self.home.times().election_max.as_micros() as Micros;
        let now = self.now;
        let raft = &mut self.nodes[node].raft;
        if raft.leader.is_some() {
            raft.led_at = now;
        }
        if now.saturating_sub(raft.led_at) < STUCK * timeout {
            return false;
        }
        if now >= raft.rest.0 {
            let length = self.random.between(timeout, LONGEST_REST * timeout);
            let backs_off = self.random.chance(500);
            self.nodes[node].raft.rest = (now + length, backs_off);
        }
        self.nodes[node].raft.rest.1
    }

    /// Whether the voter acknowledges a leader's confirmation round.
    pub fn obeys(&mut self, node: usize, vote: LeaderVote) -> bool {
        let real_raft = self.library.as_mut();
        real_raft.is_some_and(|real_raft| real_raft.obeys(node, vote))
    }

    fn vote_in_openraft(&mut self, node: usize, removed: Option<NodeId>, new: Option<NodeId>) {
        let voters = self.truth.voters.iter().copied();
        let voters = voters.filter(|id| Some(*id) != removed).chain(new);
        let voters = voters.map(|id| id.0).collect();
        if let Some(real_raft) = &mut self.library {
            real_raft.change_voters(node, voters);
        }
    }

    /// Applies a membership change. A wiped node starts under its new ID when it is added as a
    /// learner.
    pub fn change_voters_of_openraft(&mut self, node: usize, change: &VoterChange) {
        match change {
            VoterChange::AddLearner { node: new, .. } => {
                let Some(host) = self.place_of(*new) else {
                    return;
                };
                if !self.answers(host) || !self.network.both_ways(node, host) {
                    return;
                }
                let is_wiped = std::mem::take(&mut self.nodes[host].raft.is_wiped);
                let times = self.home.times();
                if let Some(real_raft) = &mut self.library {
                    if is_wiped {
                        real_raft.start(host, *new, &times, 0);
                    }
                    real_raft.add_learner(node, *new);
                }
            }
            VoterChange::Swap { old, new } => self.vote_in_openraft(node, Some(*old), Some(*new)),
            VoterChange::Add(new) => self.vote_in_openraft(node, None, Some(*new)),
            VoterChange::Remove(removed) if self.truth.voters.contains(removed) => {
                self.vote_in_openraft(node, Some(*removed), None);
            }
            VoterChange::Remove(removed) => {
                if let Some(real_raft) = &mut self.library {
                    real_raft.remove_learner(node, *removed);
                }
            }
        }
    }
}
