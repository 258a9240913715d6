//! Applies the rules of [`cluster_core::features::failover::callers`] to the running Raft node.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use cluster_core::features::failover::callers::{UnreachableFor, call_timeout};

use super::node::Shared;
use crate::raft::boottime;
use crate::raft::transport::network::PeerClient;

impl Shared {
    /// Whether this member and those that have called it within `period` are a quorum.
    pub fn is_called_by_quorum(&self, period: Duration) -> bool {
        let (configurations, since) = (self.configurations(), boottime().before(period));
        let callers = self.quorum_monitor.callers();
        callers.include_quorum(self.identity.node_id, &configurations, since)
    }

    /// After a change of preset, members may run with either the old or the new timers.
    pub fn call_timeout(&self) -> Duration {
        let of_cluster = self.machine.watch().borrow().state.settings.times();
        call_timeout(&of_cluster).max(call_timeout(&self.times))
            + self.quorum_monitor.latency.allowance()
    }

    /// Why this leader must yield, if it must.
    pub fn reason_to_yield(&self) -> Option<UnreachableFor> {
        let (own, holder) = (self.identity.node_id, self.holder());
        let (configurations, timeout) = (self.configurations(), self.call_timeout());
        let callers = self.quorum_monitor.callers();
        callers.reason_to_yield(own, &configurations, holder, timeout, boottime())
    }

    /// Whether this member's own vote does not give a candidate the majority.
    pub fn prefers_another_leader(&self) -> bool {
        let configurations = self.configurations();
        configurations.iter().all(|voters| voters.len() > 3)
    }

    /// A member that is starting, or whose loop is stalled, sends no reports. It probes the leader
    /// instead, which would otherwise conclude that it cannot be called.
    pub fn probe_leader_unless_reporting(&self) {
        if self.is_reporting.load(Ordering::Relaxed) {
            return;
        }
        let membership = Arc::clone(&self.raft.metrics().borrow().membership_config);
        if let (Some(leader), _) = self.leader()
            && let Some(node) = membership.membership().get_node(&leader.0)
        {
            let peer = PeerClient::new(Arc::clone(&self.links), leader.0, node);

            tokio::spawn(async move { peer.is_reachable().await });
        }
    }

    fn holder(&self) -> Option<u64> {
        let state = Arc::clone(&self.machine.watch().borrow().state);
        Some(state.members.get(&state.granted()?.holder)?.node.0)
    }

    fn configurations(&self) -> Vec<BTreeSet<u64>> {
        let membership = Arc::clone(&self.raft.metrics().borrow().membership_config);
        membership.membership().get_joint_config().clone()
    }
}
