//! The running Raft node, shared by the cluster store and the leadership tasks.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use cluster_core::base::lease::{LeaderVote, LeaseTimes};
use cluster_core::cluster::command::COMMAND_VERSION;
use cluster_core::{Applied, Command, Epoch, NodeId, Rejected, StampedCommand};
use cluster_host::clock::now_unix_ms;
use openraft::ServerState;
use openraft::error::{ClientWriteError, RaftError};
use tokio::sync::{Notify, watch};
use tokio::task::JoinHandle;
use tokio::time::Instant;

use super::heartbeat::HeartbeatSchedule;
use crate::raft::failure::Failure;
use crate::raft::membership::JoinHandler;
use crate::raft::membership::formation::JoinClient;
use crate::raft::results::{ProposeError, Role};
use crate::raft::storage::log_store::LogStore;
use crate::raft::storage::state_machine::StateMachine;
use crate::raft::transport::check_quorum::QuorumMonitor;
use crate::raft::transport::inbox::Inbox;
use crate::raft::transport::network::{PeerClient, TransportContext};
use crate::raft::types::{Identity, LogId, Raft, Vote};

pub(crate) struct Shared {
    pub raft: Raft,
    pub machine: StateMachine,
    pub log: LogStore,
    pub inbox: Inbox,
    pub identity: Identity,
    pub times: LeaseTimes,
    pub quorum_monitor: Arc<QuorumMonitor>,
    pub links: Arc<TransportContext>,
    pub role: watch::Sender<Role>,
    pub last_leader_contact: Arc<watch::Sender<Option<Instant>>>,
    pub failure: Failure,
    pub ticker: parking_lot::Mutex<Option<JoinHandle<()>>>,
    /// Wakes the ticker immediately.
    pub wake: Notify,
    pub heartbeats: HeartbeatSchedule,
    /// Whether this member is sending reports, which show the leader that it can be called.
    pub is_reporting: AtomicBool,
    pub last_elect: parking_lot::Mutex<Option<(Epoch, Instant)>>,
    /// The start of the last check that found no later Raft generation.
    pub generation_checked_at: parking_lot::Mutex<Option<Instant>>,
    pub join_handler: JoinHandler,
    pub join_client: JoinClient,
}

impl Shared {
    /// Proposes `command`, stamped with the wall-clock time for display.
    pub async fn write(
        &self,
        command: Command,
        limit: Duration,
    ) -> Result<(LogId, Option<Result<Applied, Rejected>>), ProposeError> {
        let at_unix_ms = now_unix_ms();
        let stamp = StampedCommand {
            version: COMMAND_VERSION,
            at_unix_ms,
            command,
        };
        match tokio::time::timeout(limit, self.raft.client_write(stamp)).await {
            Err(_elapsed) => Err(ProposeError::TimedOutUnknown),
            Ok(Ok(response)) => {
                // Announce the commit now instead of with the next heartbeat, because every
                // switchover step waits for it.
                self.send_heartbeat().await;
                Ok((response.log_id, response.data.outcome))
            }
            Ok(Err(RaftError::APIError(ClientWriteError::ForwardToLeader(to)))) => {
                Err(ProposeError::NotLeader {
                    leader: to.leader_id.map(NodeId),
                    address: to.leader_node.map(|node| node.address),
                })
            }
            Ok(Err(error)) => Err(ProposeError::Stopped(error.to_string())),
        }
    }

    /// The id and address of the leader, if it is known and is another member.
    pub fn leader(&self) -> (Option<NodeId>, Option<String>) {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow();
        let leader = metrics
            .current_leader
            .filter(|leader| *leader != self.identity.node_id);
        let membership = metrics.membership_config.membership();
        let node = leader.and_then(|leader| membership.get_node(&leader));
        let address = leader
            .zip(node)
            .map(|(id, node)| self.links.locations.address(id, node));
        (leader.map(NodeId), address)
    }

    /// The role according to openraft's metrics.
    pub fn observe(&self, now: Instant) -> (Role, Option<LeaderVote>) {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow();
        let membership = metrics.membership_config.membership();
        let own = self.identity.node_id;
        let vote = leader_vote(&metrics.vote);
        let is_leader = metrics.state == ServerState::Leader
            && metrics.running_state.is_ok()
            && vote.is_some_and(|vote| vote.node == own);
        let locations = &self.links.locations;
        // Reports and renewals go to the leader, and a copy must send neither.
        let leader = metrics
            .current_leader
            .filter(|id| *id == own || locations.may_call(*id));
        let age = is_leader
            .then(|| {
                self.quorum_monitor.quorum_age(
                    metrics.vote,
                    own,
                    membership.get_joint_config(),
                    now,
                )
            })
            .flatten();
        let role = Role {
            vote: Some(LeaderVote {
                term: metrics.vote.leader_id().term,
                node: metrics.vote.leader_id().node_id,
            }),
            is_leader,
            is_ready: false,
            is_voter: membership.voter_ids().any(|voter| voter == own),
            leader: leader.map(NodeId),
            leader_address: leader
                .and_then(|id| Some(locations.address(id, membership.get_node(&id)?))),
            term: metrics.current_term,
            quorum_ack_age: age,
            is_silent: self.quorum_monitor.is_suspended(),
            is_unreachable: false,
        };
        (role, vote.filter(|_| is_leader))
    }

    /// Triggers a full heartbeat, which carries the commit index, to every member.
    pub async fn send_heartbeat(&self) {
        self.heartbeats.record_full_round(Instant::now());
        // An error means that Raft has stopped, which is reported elsewhere.
        let _ = self.raft.trigger().heartbeat().await;
    }

    /// The latest index that this process knows to be committed.
    fn committed(&self) -> Option<u64> {
        let metrics = self.raft.metrics();
        let applied = metrics.borrow().last_applied;
        applied.map(|log_id| log_id.index)
    }

    /// Sends a one-way or a full heartbeat, whichever is due.
    pub async fn send_due_heartbeat(&self, now: Instant) {
        let committed = self.committed();
        let newest = self.heartbeats.reusable_round(now, committed);
        if newest.is_some_and(|newest| self.send_one_way_heartbeats(newest)) {
            self.heartbeats.record_round(now);
        } else {
            self.heartbeats.record_announced(committed);
            self.send_heartbeat().await;
        }
    }

    /// Sends one-way heartbeats if every member has answered the round that started at `newest`.
    /// Returns false if a full heartbeat is needed.
    fn send_one_way_heartbeats(&self, newest: Instant) -> bool {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow();
        let own = self.identity.node_id;
        let nodes = metrics.membership_config.nodes();
        let others: Vec<_> = nodes.filter(|(node, _)| **node != own).collect();
        let ids: Vec<u64> = others.iter().map(|(node, _)| **node).collect();
        self.quorum_monitor
            .all_acknowledged(metrics.vote, &ids, newest)
            && others.into_iter().all(|(node, peer_node)| {
                PeerClient::new(Arc::clone(&self.links), *node, peer_node)
                    .send_one_way_heartbeat(metrics.vote)
            })
    }
}

/// Converts a committed vote to the granter's key.
pub(super) fn leader_vote(vote: &Vote) -> Option<LeaderVote> {
    vote.is_committed().then(|| LeaderVote {
        term: vote.leader_id().term,
        node: vote.leader_id().node_id,
    })
}
