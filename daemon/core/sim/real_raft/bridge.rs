//! Copies openraft's state into the world: leader, vote, committed entries and membership.

use cluster_core::base::lease::{BACKOFF_AFTER_TIMEOUTS, LeaderVote, MAX_BACKOFF_TIMEOUTS};
use cluster_core::{Command, NodeId, VoterChange};

use super::{RaftStatus, RealRaft};
use crate::world::World;
use crate::world::network::{MS, Micros, Network};

impl World {
    /// Initializes the Raft group and commits its first entry.
    pub fn form_on_openraft(&mut self, seed: u64, form: Command) {
        let count = self.nodes.len();
        let mut real_raft = RealRaft::new(seed, &self.network, count, self.now);
        for node in 0..count {
            real_raft.start(node, self.nodes[node].id, &self.initial_settings.times(), 0);
        }
        real_raft.form(self.nodes.iter().map(|node| node.id.0).collect());
        self.real_raft = Some(real_raft);
        let mut form = Some(form);
        while self.log.newest().identity.is_none() {
            self.now += MS;
            self.step_openraft();
            if self.nodes[0].raft.leading.is_some()
                && let Some(form) = form.take()
            {
                self.propose(0, form);
            }
        }
    }

    /// Runs openraft up to the current time and copies its state.
    pub fn step_openraft(&mut self) {
        let network = self.network_of_daemons();
        let Some(real_raft) = &mut self.real_raft else {
            return;
        };
        real_raft.run_until(self.now, &network);
        for node in 0..self.nodes.len() {
            if !self.is_responsive(node) {
                continue;
            }
            self.import_committed(node);
            let real_raft = self.real_raft.as_ref();
            if let Some(status) = real_raft.and_then(|raft| raft.status(node)) {
                self.import_status(node, &status);
            }
        }
    }

    /// Returns the network with the links of all unresponsive daemons cut.
    fn network_of_daemons(&self) -> Network {
        let mut network = self.network.clone();
        for node in (0..self.nodes.len()).filter(|node| !self.is_responsive(*node)) {
            for other in 0..self.nodes.len() {
                network.set(node, other, false);
                network.set(other, node, false);
            }
        }
        network
    }

    /// The first node to apply an entry defines the committed log. All others must apply the same
    /// entry.
    fn import_committed(&mut self, node: usize) {
        let known = self.nodes[node].raft.committed;
        let new = self
            .real_raft
            .as_ref()
            .map(|real_raft| real_raft.applied_after(node, known));
        for entry_id in new.into_iter().flatten() {
            let at = self.nodes[node].raft.committed;
            match self.log.committed.get(at) {
                None => self.commit(entry_id),
                Some(other) if *other == entry_id => {}
                Some(_) => self.violated("S1: two members applied different entries"),
            }
            let raft = &mut self.nodes[node].raft;
            raft.log.push(entry_id);
            raft.committed += 1;
        }
    }

    fn import_status(&mut self, node: usize, status: &RaftStatus) {
        self.nodes[node].raft.ballot = Some(status.ballot);
        let leading = status.leads.then_some(status.ballot);
        if self.nodes[node].raft.leading != leading {
            self.nodes[node].raft.leading = None;
            self.nodes[node].leader_state.granter.follow();
            if let Some(vote) = leading {
                self.become_leader(node, vote);
            }
        }
        let leader = status.leader.and_then(|id| self.index_of_node(id));
        self.nodes[node].raft.leader = leader;
        if leading.is_some() {
            self.import_voters(status);
        }
        // The leader's first reply to a report carries its commit index.
        if let Some(leader) = leader.filter(|leader| *leader != node)
            && self.nodes[node].daemon.current_from.is_none()
            && self.is_responsive(leader)
            && self.network.both_ways(node, leader)
        {
            let committed = self.nodes[leader].raft.committed;
            self.nodes[node].daemon.current_from = Some(committed);
        }
    }

    fn import_voters(&mut self, status: &RaftStatus) {
        if self.log.voters != status.voters {
            self.coverage.count("world", "voter swapped");
            self.log.voters.clone_from(&status.voters);
        }
        self.log.learners.clone_from(&status.learners);
    }

    fn index_of_node(&self, id: NodeId) -> Option<usize> {
        self.nodes.iter().position(|host| host.id == id)
    }

    /// Updates the leader's last quorum contact and silences it without one. openraft sends the
    /// heartbeats.
    pub fn update_silence(&mut self, node: usize, every: Micros) {
        let (id, now) = (self.nodes[node].id, self.now);
        let real_raft = self.real_raft.as_ref();
        let last_contact = real_raft
            .and_then(|real_raft| real_raft.last_quorum_contact(id, &self.log.voters, now));
        let raft = &mut self.nodes[node].raft;
        raft.quorum_at = raft.quorum_at.max(last_contact.unwrap_or_default());
        let is_silent = self.is_silent(node) && !self.is_probe_due(node, every);
        if let Some(real_raft) = &mut self.real_raft {
            real_raft.silence(id, is_silent);
        }
    }

    /// Allows elections only some time after a start and with a reachable majority. After a long
    /// time without a leader, nodes back off at random, as in the daemon.
    pub fn allow_elections(&mut self, node: usize) {
        let backs_off = self.is_backing_off(node);
        let raft = &self.nodes[node].raft;
        let is_settled = self.now.saturating_sub(raft.last_leader_contact) > raft.election_timeout;
        let reached = (0..self.nodes.len())
            .filter(|other| self.is_responsive(*other) && self.network.both_ways(node, *other))
            .fold(0, |all, other| all | 1 << other);
        let may = is_settled && !backs_off && self.is_majority(reached);
        if let Some(real_raft) = &mut self.real_raft {
            real_raft.may_elect(node, may);
        }
    }

    fn is_backing_off(&mut self, node: usize) -> bool {
        let timeout = self.initial_settings.times().election_max.as_micros() as Micros;
        let now = self.now;
        let raft = &mut self.nodes[node].raft;
        if raft.leader.is_some() {
            raft.led_at = now;
        }
        if now.saturating_sub(raft.led_at) < u64::from(BACKOFF_AFTER_TIMEOUTS) * timeout {
            return false;
        }
        if now >= raft.backoff.0 {
            let longest = u64::from(MAX_BACKOFF_TIMEOUTS) * timeout;
            let length = self.random.between(timeout, longest);
            let backs_off = self.random.chance(500);
            self.nodes[node].raft.backoff = (now + length, backs_off);
        }
        self.nodes[node].raft.backoff.1
    }

    /// Whether the voter acknowledges a leader's confirmation round.
    pub fn acknowledges_round(&mut self, node: usize, vote: LeaderVote) -> bool {
        let real_raft = self.real_raft.as_mut();
        real_raft.is_some_and(|real_raft| real_raft.acknowledges_round(node, vote))
    }

    fn vote_in_openraft(&mut self, node: usize, removed: Option<NodeId>, new: Option<NodeId>) {
        let voters = self.log.voters.iter().copied();
        let voters = voters.filter(|id| Some(*id) != removed).chain(new);
        let voters = voters.map(|id| id.0).collect();
        if let Some(real_raft) = &mut self.real_raft {
            real_raft.change_voters(node, voters);
        }
    }

    /// Applies a membership change. A wiped node starts under its new ID when it is added as a
    /// learner.
    pub fn change_voters_of_openraft(&mut self, node: usize, change: &VoterChange) {
        match change {
            VoterChange::AddLearner { node: new, .. } => {
                let Some(host) = self.index_of_node(*new) else {
                    return;
                };
                if !self.is_responsive(host) || !self.network.both_ways(node, host) {
                    return;
                }
                let is_wiped = std::mem::take(&mut self.nodes[host].raft.is_wiped);
                let times = self.initial_settings.times();
                if let Some(real_raft) = &mut self.real_raft {
                    if is_wiped {
                        real_raft.start(host, *new, &times, 0);
                    }
                    real_raft.add_learner(node, *new);
                }
            }
            VoterChange::Swap { old, new } => self.vote_in_openraft(node, Some(*old), Some(*new)),
            VoterChange::Add(new) => self.vote_in_openraft(node, None, Some(*new)),
            VoterChange::Remove(removed) if self.log.voters.contains(removed) => {
                self.vote_in_openraft(node, Some(*removed), None);
            }
            VoterChange::Remove(removed) => {
                if let Some(real_raft) = &mut self.real_raft {
                    real_raft.remove_learner(node, *removed);
                }
            }
        }
    }
}
