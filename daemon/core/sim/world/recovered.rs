//! The Raft group that a quorum recovery creates. It is a second world with the same node indexes,
//! into which each survivor moves when it starts with the plan. The lost hosts stay in the first.

use std::rc::Rc;

use cluster_core::features::quorum_recovery::plan::RecoveryPlan;
use cluster_core::{ClusterState, apply};

use crate::world::network::MS;
use crate::world::queue::Queue;
use crate::world::raft::{CommittedLog, RaftNode};
use crate::world::{Event, Setup, World};

impl World {
    /// The term and index of the node's last log entry, committed or not, and the state after it.
    pub fn end_of_log(&self, node: usize) -> ((u64, u64), ClusterState) {
        let (own, log) = (&self.nodes[node].raft.log, &self.log);
        let pairs = own.iter().zip(&log.committed);
        let common = pairs.take_while(|(own, other)| own == other).count();
        let mut state = ClusterState::clone(&log.states[common]);
        let mut last = (0, log.base);
        for (offset, id) in own.iter().enumerate() {
            let entry = &log.arena[*id as usize];
            last = (entry.vote.term, last.1 + 1);
            if offset >= common {
                // A rejected entry changes nothing.
                let _ = apply(&mut state, last.1, &entry.stamp);
            }
        }
        (last, state)
    }

    /// The world of the new group. Its hosts are empty and absent.
    pub fn successor(&mut self, setup: &Setup, plan: &RecoveryPlan) -> World {
        let mut next = World::new(self.random.next(), setup, self.mutant);
        next.log = CommittedLog {
            base: plan.index,
            states: vec![Rc::new(plan.state.clone())],
            shadow: plan.state.clone(),
            voters: plan.state.members.values().map(|one| one.node).collect(),
            ..CommittedLog::default()
        };
        for host in &mut next.nodes {
            (host.host_up, host.daemon_up, host.is_absent) = (false, false, true);
            host.raft = RaftNode {
                is_wiped: true,
                ..RaftNode::default()
            };
        }
        (next.now, next.queue) = (self.now, Queue::new());
        next.after(MS, Event::Tick);
        // A surviving primary runs until its lease ends.
        (next.holder, next.activated) = (self.holder, self.activated.clone());
        next.history.sealed = self.history.sealed.clone();
        next.next_number = self.next_number + 1000;
        next.site = self.site.clone();
        next.trace = self.trace.as_ref().map(|_| Vec::new());
        next
    }

    /// Restarts a survivor's daemon with the store of this group.
    pub fn take_over(&mut self, former: &mut World, node: usize) {
        if former.nodes[node].daemon_up {
            former.crash_daemon(node);
        }
        std::mem::swap(&mut self.nodes[node], &mut former.nodes[node]);
        let host = &mut self.nodes[node];
        (host.raft, host.guard.timer_at) = (RaftNode::default(), None);
        self.start_daemon(node);
    }
}
