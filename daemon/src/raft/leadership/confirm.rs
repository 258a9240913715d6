//! Confirms leadership with an on-demand round of heartbeats to the voters.
//!
//! openraft's equivalent allows each voter only one heartbeat interval, which a busy host sometimes
//! exceeds, while a lease renewal can wait longer. The protocol is the same: an empty append under
//! the leader's vote, where any reply other than a higher vote counts.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use cluster_core::base::lease::LeaderVote;
use cluster_core::features::failover::callers::{ROUND_TRIP_LIMIT, is_quorum};
use clusterd_guard::mutants::{self, Mutant};
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use openraft::raft::AppendEntriesResponse;
use tokio::time::Instant;

use super::node::{Shared, leader_vote};
use crate::raft::results::RenewRefused;
use crate::raft::transport::network::PeerClient;
use crate::raft::types::{PeerNode, Vote, empty_append};

/// The state of the Raft core at the start of the round.
struct CoreState {
    vote: Vote,
    committed: u64,
    configurations: Vec<BTreeSet<u64>>,
    nodes: BTreeMap<u64, PeerNode>,
}

impl Shared {
    /// Runs the round. `Ok` guarantees that a quorum acknowledged the returned vote after this call
    /// began, that the vote is still current and this leader ready under it, and that all entries
    /// committed before the call are applied locally.
    ///
    /// # Errors
    ///
    /// [`RenewRefused`], never `NotGranted`.
    pub async fn confirm(&self) -> Result<LeaderVote, RenewRefused> {
        if let Some(cause) = self.failure.cause() {
            return Err(RenewRefused::Stopped(cause));
        }
        let core_state = self.core_state().await?;
        let vote = self.own_vote(&core_state.vote)?;
        if !self.machine.lock().granter.is_ready(vote) {
            return Err(RenewRefused::NotReady);
        }
        if self.quorum_monitor.is_suspended() || !self.quorum_acknowledges(&core_state).await {
            return Err(RenewRefused::NoQuorum);
        }
        // Being ready implies that entries from earlier votes are applied. Wait for those committed
        // under this one.
        let mut applied = self.machine.watch();

        tokio::time::timeout(
            ROUND_TRIP_LIMIT,
            applied.wait_for(|applied| applied.index >= core_state.committed),
        )
        .await
        .map_err(|_elapsed| RenewRefused::NotReady)?
        .map_err(|closed| RenewRefused::Stopped(closed.to_string()))?;
        let now = self.core_state().await?.vote;
        if self.own_vote(&now)? == vote {
            Ok(vote)
        } else {
            Err(RenewRefused::NotReady)
        }
    }

    async fn core_state(&self) -> Result<CoreState, RenewRefused> {
        let read = self.raft.with_raft_state(|state| {
            let membership = state.membership_state.effective().membership();
            CoreState {
                vote: *state.vote_ref(),
                committed: state.committed.map_or(0, |log_id| log_id.index),
                configurations: membership.get_joint_config().clone(),
                nodes: membership
                    .nodes()
                    .map(|(id, node)| (*id, node.clone()))
                    .collect(),
            }
        });
        read.await
            .map_err(|fatal| RenewRefused::Stopped(fatal.to_string()))
    }

    /// The vote, if this process is the leader under it.
    fn own_vote(&self, vote: &Vote) -> Result<LeaderVote, RenewRefused> {
        leader_vote(vote)
            .filter(|vote| vote.node == self.identity.node_id)
            .ok_or_else(|| {
                let (leader, address) = self.leader();
                RenewRefused::NotLeader { leader, address }
            })
    }

    async fn quorum_acknowledges(&self, core_state: &CoreState) -> bool {
        if mutants::is_on(Mutant::RenewsWithoutQuorum) {
            return true;
        }
        let own = self.identity.node_id;
        self.heartbeats.record_round(Instant::now());
        // Let the ticker postpone its next heartbeat.
        self.wake.notify_one();
        let mut acknowledged = BTreeSet::from([own]);
        let voters: BTreeSet<u64> = core_state
            .configurations
            .iter()
            .flatten()
            .copied()
            .collect();
        let mut answers: FuturesUnordered<_> = voters
            .iter()
            .filter(|voter| **voter != own)
            .filter_map(|voter| core_state.nodes.get(voter).map(|node| (*voter, node)))
            .map(|(voter, node)| {
                let peer = PeerClient::new(Arc::clone(&self.links), voter, node);
                let answer = peer.append(empty_append(core_state.vote));
                async move { (voter, answer.await) }
            })
            .collect();
        while !is_quorum(&acknowledged, &core_state.configurations) {
            match answers.next().await {
                None => return false,
                Some((_, Ok(Ok(AppendEntriesResponse::HigherVote(_))))) => return false,
                Some((voter, Ok(Ok(_)))) => drop(acknowledged.insert(voter)),
                Some((_, Ok(Err(_)) | Err(_))) => {}
            }
        }
        true
    }
}
