//! openraft's network, on top of the simulated one.
//!
//! A lost message yields a timeout, never "unreachable", because openraft's backoff after that
//! error uses its only unseedable random number.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use openraft::error::{InstallSnapshotError, RPCError, RaftError, Timeout};
use openraft::network::{RPCOption, RPCTypes, RaftNetwork, RaftNetworkFactory};
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, InstallSnapshotRequest, InstallSnapshotResponse,
    VoteRequest, VoteResponse,
};
use openraft::{AsyncRuntime, EmptyNode, Instant as _};

use super::runtime::{Instant, Lockstep};
use super::{Raft, Types};
use crate::world::network::Network;
use crate::world::random::Random;

type CallError<E> = RPCError<u64, EmptyNode, RaftError<u64, E>>;

/// A shared handle to the network.
#[derive(Clone)]
pub struct Links(Arc<Mutex<Inner>>);

struct Inner {
    network: Network,
    random: Random,
    /// The node index and Raft instance of each running node, by node ID.
    members: BTreeMap<u64, (usize, Raft)>,
    /// Leaders that have had no quorum contact for a long time.
    silent: BTreeSet<u64>,
    /// For each (leader, follower), the send time of the newest acknowledged message.
    acknowledged_at: BTreeMap<(u64, u64), Instant>,
}

impl Links {
    pub fn new(seed: u64, network: Network) -> Links {
        Links(Arc::new(Mutex::new(Inner {
            network,
            random: Random::new(seed),
            members: BTreeMap::new(),
            silent: BTreeSet::new(),
            acknowledged_at: BTreeMap::new(),
        })))
    }

    fn inner(&self) -> MutexGuard<'_, Inner> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn set(&self, network: &Network) {
        self.inner().network.clone_from(network);
    }

    pub fn join(&self, id: u64, index: usize, raft: Raft) {
        self.inner().members.insert(id, (index, raft));
    }

    pub fn leave(&self, id: u64) {
        self.inner().members.remove(&id);
    }

    /// Breaks the reference cycle between the Raft instances and the network.
    pub fn end(&self) {
        let members = std::mem::take(&mut self.inner().members);
        drop(members);
    }

    pub fn silence(&self, id: u64, is_silent: bool) {
        let silent = &mut self.inner().silent;
        if is_silent {
            silent.insert(id)
        } else {
            silent.remove(&id)
        };
    }

    /// Returns the age of the newest message that a majority of the voters acknowledged.
    pub fn quorum_age(&self, own: u64, voters: &[u64]) -> Option<Duration> {
        let inner = self.inner();
        let others = voters.iter().filter(|voter| **voter != own);
        let mut acknowledged: Vec<Instant> = others
            .filter_map(|voter| inner.acknowledged_at.get(&(own, *voter)).copied())
            .collect();
        acknowledged.sort_unstable_by(|left, right| right.cmp(left));
        match voters.len() / 2 {
            0 => Some(Duration::ZERO),
            others => acknowledged.get(others - 1).map(|at| Instant::now() - *at),
        }
    }

    /// Returns the one-way delay of a message, or `None` if it is lost.
    fn delay(&self, from: u64, to: u64) -> Option<Duration> {
        let mut inner = self.inner();
        let Inner {
            network,
            random,
            members,
            ..
        } = &mut *inner;
        let ((from, _), (to, _)) = (members.get(&from)?, members.get(&to)?);
        network.delay(random, *from, *to).map(Duration::from_micros)
    }

    fn raft(&self, id: u64) -> Option<Raft> {
        self.inner().members.get(&id).map(|(_, raft)| raft.clone())
    }
}

/// Creates a client per peer.
pub struct Clients {
    pub own: u64,
    pub links: Links,
}

impl RaftNetworkFactory<Types> for Clients {
    type Network = Client;

    async fn new_client(&mut self, target: u64, _: &EmptyNode) -> Client {
        Client {
            own: self.own,
            target,
            links: self.links.clone(),
        }
    }
}

/// A client for one peer.
pub struct Client {
    own: u64,
    target: u64,
    links: Links,
}

impl Client {
    /// Makes a round trip. Returns `None` if there is no reply.
    async fn call<A>(&self, request: impl AsyncFnOnce(Raft) -> Option<A>) -> Option<A> {
        Lockstep::sleep(self.links.delay(self.own, self.target)?).await;
        let answer = request(self.links.raft(self.target)?).await?;
        Lockstep::sleep(self.links.delay(self.target, self.own)?).await;
        Some(answer)
    }

    async fn time_out<E: std::error::Error>(
        &self,
        action: RPCTypes,
        limit: Duration,
    ) -> CallError<E> {
        Lockstep::sleep(limit).await;
        RPCError::Timeout(Timeout {
            action,
            id: self.own,
            target: self.target,
            timeout: limit,
        })
    }
}

impl RaftNetwork<Types> for Client {
    async fn append_entries(
        &mut self,
        message: AppendEntriesRequest<Types>,
        option: RPCOption,
    ) -> Result<AppendEntriesResponse<u64>, CallError<openraft::error::Infallible>> {
        let sent = Instant::now();
        let is_silent = self.links.inner().silent.contains(&self.own);
        let answer = if is_silent {
            None
        } else {
            let request = async |raft: Raft| raft.append_entries(message).await.ok();
            self.call(request).await
        };
        let Some(answer) = answer else {
            return Err(self
                .time_out(RPCTypes::AppendEntries, option.hard_ttl())
                .await);
        };
        if !matches!(answer, AppendEntriesResponse::HigherVote(_)) {
            let link = (self.own, self.target);
            self.links.inner().acknowledged_at.insert(link, sent);
        }
        Ok(answer)
    }

    async fn install_snapshot(
        &mut self,
        _: InstallSnapshotRequest<Types>,
        option: RPCOption,
    ) -> Result<InstallSnapshotResponse<u64>, CallError<InstallSnapshotError>> {
        Err(self
            .time_out(RPCTypes::InstallSnapshot, option.hard_ttl())
            .await)
    }

    async fn vote(
        &mut self,
        message: VoteRequest<u64>,
        option: RPCOption,
    ) -> Result<VoteResponse<u64>, CallError<openraft::error::Infallible>> {
        let request = async |raft: Raft| raft.vote(message).await.ok();
        match self.call(request).await {
            Some(answer) => Ok(answer),
            None => Err(self.time_out(RPCTypes::Vote, option.hard_ttl()).await),
        }
    }
}
