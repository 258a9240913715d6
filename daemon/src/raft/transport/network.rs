//! Sends Raft messages to other members over gRPC.
//!
//! The Raft core awaits `new_client` for every confirmation round, so it only clones a lazily
//! connecting channel. RPCs are never retried at this layer.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use cluster_core::base::lease::LeaseTimes;
use cluster_core::features::failover::callers::ROUND_TRIP_LIMIT;
use cluster_proto::v1;
use cluster_proto::v1::raft_client::RaftClient;
use clusterd_guard::mutants::{self, Mutant};
use openraft::error::{
    Infallible, InstallSnapshotError, NetworkError, RPCError, RaftError, RemoteError, Timeout,
    Unreachable,
};
use openraft::network::{Backoff, RPCOption, RaftNetwork, RaftNetworkFactory};
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, InstallSnapshotRequest, InstallSnapshotResponse,
    VoteRequest, VoteResponse,
};
use parking_lot::Mutex;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::oneshot;
use tokio::time::Instant;
use tonic::transport::Channel;

use super::append_stream::{AppendStream, AppendStreams, StreamTarget};
use super::check_quorum::QuorumMonitor;
use super::handshake::SeenMarks;
use super::locations::Locations;
use super::method::Method;
use crate::peer::handshake;
use crate::raft::channels::Channels;
use crate::raft::failure::Failure;
use crate::raft::size;
use crate::raft::storage::codec;
use crate::raft::storage::log_store::LogStore;
use crate::raft::storage::mark::StoreMark;
use crate::raft::types::{Identity, LogId, PeerNode, TypeConfig, Vote, empty_append};
use crate::sys::secret::{Call, ClusterSecret};
use crate::sys::tls::Connector;

/// Lets tests drop messages between two nodes.
pub trait LinkFaults: Send + Sync + 'static {
    /// Whether a message from node `from` reaches node `to`.
    fn delivers(&self, from: u64, to: u64) -> bool;

    /// How long every message takes to arrive.
    fn delay(&self) -> Duration;
}

/// The transport state shared by all peer clients of this process.
pub struct TransportContext {
    /// This member's identity.
    pub identity: Identity,
    /// The cluster secret.
    pub secret: ClusterSecret,
    /// The TLS configuration for peer connections, if any.
    pub tls: Option<Connector>,
    /// The timing preset.
    pub times: LeaseTimes,
    /// The local log store, for its mark.
    pub store: LogStore,
    /// The latest store mark seen from each peer.
    pub seen: Arc<SeenMarks>,
    /// Suspends sending while the leader has no quorum.
    pub quorum_monitor: Arc<QuorumMonitor>,
    /// Notified when a peer proves that the local store was rolled back.
    pub failure: Failure,
    /// Message loss injected by tests.
    pub faults: Option<Arc<dyn LinkFaults>>,
    /// One channel per address.
    pub channels: Arc<Channels>,
    /// One append stream per node and address.
    pub streams: AppendStreams,
    /// Where the nodes are.
    pub locations: Locations,
}

/// A peer has seen a later mark from the local store than the store now has.
#[derive(Debug, thiserror::Error)]
#[error(
    "the Raft store of this member was rolled back: node {peer} has seen {seen}, but the store is \
     at {current}. This member must not vote again as node {own}. Move the raft directory aside, \
     restart clusterd, and run `clusterctl members replace` for this member"
)]
pub struct StoreRolledBack {
    peer: u64,
    seen: StoreMark,
    current: StoreMark,
    own: u64,
}

impl TransportContext {
    /// Checks the mark that a peer has seen from the local store, and fails this member permanently
    /// if it proves a rollback.
    pub fn check_own_mark(&self, peer: u64, seen: StoreMark) -> Result<(), StoreRolledBack> {
        let checked = self.record_rollback(peer, seen);
        checked.inspect_err(|error| self.failure.fail(&error.to_string()))
    }

    /// If the mark proves a rollback, keeps the store from being opened again.
    pub fn record_rollback(&self, peer: u64, seen: StoreMark) -> Result<(), StoreRolledBack> {
        if !seen.contradicts(self.store.opened_at(), self.store.mark())
            || mutants::is_on(Mutant::StorePutBackGoesOn)
        {
            return Ok(());
        }
        let error = StoreRolledBack {
            peer,
            seen,
            current: self.store.mark(),
            own: self.identity.node_id,
        };
        let proof = format!(
            "node {peer} has seen {seen}, but the store was at {}",
            error.current
        );
        if let Err(error) = self.store.record_rollback(&proof) {
            tracing::warn!(%error, "could not record that the Raft store was rolled back");
        }
        Err(error)
    }

    fn delivers(&self, from: u64, to: u64) -> bool {
        self.faults
            .as_ref()
            .is_none_or(|faults| faults.delivers(from, to))
    }
}

/// openraft's factory for peer clients.
pub struct Network {
    /// Shared by all clients.
    pub links: Arc<TransportContext>,
}

impl RaftNetworkFactory<TypeConfig> for Network {
    type Network = PeerClient;

    async fn new_client(&mut self, target: u64, node: &PeerNode) -> PeerClient {
        PeerClient::new(Arc::clone(&self.links), target, node)
    }
}

/// The client for one peer.
#[derive(Clone)]
pub struct PeerClient {
    links: Arc<TransportContext>,
    target: u64,
    node: PeerNode,
    last_acknowledged: Arc<Mutex<Option<SentEntries>>>,
    /// Locked while a message larger than a batch is in flight, so that copies do not pile up.
    large_message: Arc<tokio::sync::Mutex<()>>,
}

/// Identifies a range of entries sent under a vote.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct SentEntries {
    vote: Vote,
    before: Option<LogId>,
    last: LogId,
}

impl SentEntries {
    /// `None` for a heartbeat.
    fn of(message: &AppendEntriesRequest<TypeConfig>) -> Option<SentEntries> {
        let last = message.entries.last()?.log_id;
        Some(SentEntries {
            vote: message.vote,
            before: message.prev_log_id,
            last,
        })
    }
}

/// openraft's error type for a failed RPC.
pub type CallError<E> = RPCError<u64, PeerNode, RaftError<u64, E>>;

impl PeerClient {
    /// Creates a client for `target` that connects on first use.
    pub fn new(links: Arc<TransportContext>, target: u64, node: &PeerNode) -> PeerClient {
        PeerClient {
            links,
            target,
            node: node.clone(),
            last_acknowledged: Arc::default(),
            large_message: Arc::default(),
        }
    }

    /// Looked up for each message, because openraft keeps a client while its node moves.
    fn connection(&self) -> io::Result<(String, Channel, AppendStream)> {
        let links = &self.links;
        if !links.locations.may_call(self.target) {
            return Err(io::Error::other("the peer has not confirmed this host yet"));
        }
        let address = links.locations.address(self.target, &self.node);
        let channel = links
            .channels
            .to(&address, links.tls.as_ref(), &links.times);
        let channel = channel.map_err(io::Error::other)?;
        let stream = links.streams.to(self.target, &address, || StreamTarget {
            channel: channel.clone(),
            address: address.clone(),
            secret: links.secret.clone(),
        });
        Ok((address, channel, stream))
    }

    /// Sends entries or a heartbeat, and processes the reply even if openraft has stopped waiting.
    ///
    /// A large message can outlast openraft's timeout. Its reply still proves that the peer has the
    /// entries, which would otherwise be sent forever.
    pub fn append(
        &self,
        message: AppendEntriesRequest<TypeConfig>,
    ) -> oneshot::Receiver<Result<AppendEntriesResponse<u64>, CallError<Infallible>>> {
        let (sender, receiver) = oneshot::channel();
        let peer = self.clone();
        let sent_at = Instant::now();
        tokio::spawn(async move {
            let answer = peer
                .call(Method::AppendStream, &message, ROUND_TRIP_LIMIT)
                .await;
            if let Ok(answer) = &answer {
                peer.record_reply(&message, answer, sent_at);
            }
            // The caller may have stopped waiting; the reply is already recorded.
            drop(sender.send(answer));
        });
        receiver
    }

    /// Sends a heartbeat that needs no reply. Returns false if it could not be sent.
    pub fn send_one_way_heartbeat(&self, vote: Vote) -> bool {
        if !self
            .links
            .delivers(self.links.identity.node_id, self.target)
        {
            return true;
        }
        let (Ok((_, _, stream)), Ok(payload)) =
            (self.connection(), codec::to_json(&empty_append(vote)))
        else {
            return false;
        };
        stream.send_one_way(self.message(payload))
    }

    fn record_reply(
        &self,
        message: &AppendEntriesRequest<TypeConfig>,
        answer: &AppendEntriesResponse<u64>,
        sent_at: Instant,
    ) {
        if matches!(answer, AppendEntriesResponse::HigherVote(_)) {
            return;
        }
        self.links
            .quorum_monitor
            .acknowledged(message.vote, self.target, sent_at);
        if answer.is_success()
            && let Some(sent) = SentEntries::of(message)
        {
            *self.last_acknowledged.lock() = Some(sent);
        }
    }

    /// Whether the peer has already acknowledged exactly these entries under this vote.
    fn is_acknowledged(&self, message: &AppendEntriesRequest<TypeConfig>) -> bool {
        let acknowledged = self.last_acknowledged.lock();
        acknowledged.is_some() && *acknowledged == SentEntries::of(message)
    }

    #[expect(clippy::result_large_err, reason = "the error type is openraft's")]
    async fn call<Q, A, E>(
        &self,
        method: Method,
        message: &Q,
        limit: Duration,
    ) -> Result<A, CallError<E>>
    where
        Q: Serialize,
        A: Serialize + DeserializeOwned,
        E: std::error::Error,
    {
        let own = self.links.identity.node_id;
        if !self.links.delivers(own, self.target) {
            tokio::time::sleep(limit).await;
            return Err(self.timed_out(method, limit));
        }
        let payload = codec::to_json(message).map_err(|error| unreachable(&error))?;
        let transfer = size::transfer_time(payload.len());
        let _sending = transfer.and_then(|_| self.large_message.try_lock().ok());
        let (limit, sent) = (limit + transfer.unwrap_or_default(), Instant::now());
        let reply = match tokio::time::timeout(limit, self.send(method, payload)).await {
            Err(_elapsed) => return Err(self.timed_out(method, limit)),
            Ok(Err(error)) => {
                if is_refusal(&error) {
                    self.links.quorum_monitor.refused(self.target);
                }
                return Err(unreachable(&error));
            }
            Ok(Ok(reply)) => reply,
        };
        if !self.links.delivers(self.target, own) {
            tokio::time::sleep(limit).await;
            return Err(self.timed_out(method, limit));
        }
        self.links.quorum_monitor.latency.record(sent);
        if let Some(seen) = reply.seen {
            self.links
                .check_own_mark(self.target, seen.into())
                .map_err(|cause| unreachable(&io::Error::other(cause)))?;
        }
        if let Some(mark) = reply.mark {
            self.links.seen.record(self.target, mark.into());
        }
        codec::from_json(&reply.payload)
            .map_err(|error| RPCError::Network(NetworkError::new(&error)))
    }

    /// Whether the peer responds. The probe is a vote request for term 0 with an empty log, which
    /// every node rejects without changing state.
    pub async fn is_reachable(&self) -> bool {
        let own = self.links.identity.node_id;
        let probe = VoteRequest::new(Vote::new(0, own), None);
        let answer: Result<VoteResponse<u64>, CallError<openraft::error::Infallible>> =
            self.call(Method::Vote, &probe, ROUND_TRIP_LIMIT).await;
        // A founder that voted before it got the first entry knows no members, so it calls none.
        if answer
            .as_ref()
            .is_ok_and(|answer| answer.last_log_id.is_none())
        {
            self.links.quorum_monitor.called(self.target);
        }
        answer.is_ok()
    }

    fn timed_out<E: std::error::Error>(&self, method: Method, limit: Duration) -> CallError<E> {
        RPCError::Timeout(Timeout {
            action: method.kind(),
            id: self.links.identity.node_id,
            target: self.target,
            timeout: limit,
        })
    }

    async fn send(&self, method: Method, payload: Vec<u8>) -> io::Result<v1::RaftReply> {
        if let Some(faults) = &self.links.faults {
            tokio::time::sleep(faults.delay()).await;
        }
        let (address, channel, stream) = self.connection()?;
        let message = self.message(payload);
        if method == Method::AppendStream {
            return stream.send(message).await;
        }
        let own = &self.links.identity;
        let (from, to) = (own.node_id.to_string(), self.target.to_string());
        let call = Call {
            cluster_id: &own.cluster_id,
            generation: own.generation,
            from: &from,
            to: &to,
            method: method.name(),
        };
        let send = move |mut client: RaftClient<Channel>,
                         request: tonic::Request<v1::RaftRequest>| async move {
            if method == Method::Vote {
                client.vote(request).await
            } else {
                client.install_snapshot(request).await
            }
        };
        let recipient = (RaftClient::new(channel), address.as_str());
        let reply = handshake::call(&self.links.secret, recipient, call, message, send).await;
        reply
            .map(tonic::Response::into_inner)
            .map_err(io::Error::other)
    }

    fn message(&self, payload: Vec<u8>) -> v1::RaftRequest {
        let own = &self.links.identity;
        v1::RaftRequest {
            cluster_id: own.cluster_id.clone(),
            generation: own.generation,
            from: own.node_id,
            to: self.target,
            mark: Some(self.links.store.mark().into()),
            seen: Some(self.links.seen.of(self.target).into()),
            payload,
        }
    }
}

/// Whether the peer's host answered that nothing listens on the port.
fn is_refusal(error: &io::Error) -> bool {
    anyhow::Chain::new(error)
        .filter_map(|cause| cause.downcast_ref::<io::Error>())
        .any(|cause| cause.kind() == io::ErrorKind::ConnectionRefused)
}

/// `Unreachable` makes openraft wait for [`PeerClient::backoff`], whereas it retries a `NetworkError`
/// immediately.
fn unreachable<E: std::error::Error>(error: &(impl std::error::Error + 'static)) -> CallError<E> {
    RPCError::Unreachable(Unreachable::new(error))
}

impl RaftNetwork<TypeConfig> for PeerClient {
    async fn append_entries(
        &mut self,
        message: AppendEntriesRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<AppendEntriesResponse<u64>, RPCError<u64, PeerNode, RaftError<u64>>> {
        if !self.links.quorum_monitor.may_send(Instant::now()) {
            return Err(unreachable(&io::Error::other(
                "not sending: the Raft leader has lost its quorum",
            )));
        }
        if self.is_acknowledged(&message) {
            return Ok(AppendEntriesResponse::Success);
        }
        if self.large_message.try_lock().is_err() {
            return Err(unreachable(&io::Error::other("still sending an entry")));
        }
        // A late rejection must reach openraft too. Heartbeats continue meanwhile.
        let (vote, mut reply) = (message.vote, self.append(message));
        loop {
            match tokio::time::timeout(option.hard_ttl(), &mut reply).await {
                Ok(Ok(reply)) => return reply,
                Ok(Err(error)) => return Err(unreachable(&error)),
                Err(_) if self.links.quorum_monitor.is_suspended() => {}
                Err(_) => drop(self.send_one_way_heartbeat(vote)),
            }
        }
    }

    async fn install_snapshot(
        &mut self,
        message: InstallSnapshotRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<
        InstallSnapshotResponse<u64>,
        RPCError<u64, PeerNode, RaftError<u64, InstallSnapshotError>>,
    > {
        if !self.links.quorum_monitor.may_send(Instant::now()) {
            return Err(unreachable(&io::Error::other(
                "not sending: the Raft leader has lost its quorum",
            )));
        }
        let answer: Result<InstallSnapshotResponse<u64>, InstallSnapshotError> = self
            .call(Method::InstallSnapshot, &message, option.hard_ttl())
            .await?;
        answer.map_err(|error| {
            RPCError::RemoteError(RemoteError::new(self.target, RaftError::APIError(error)))
        })
    }

    async fn vote(
        &mut self,
        message: VoteRequest<u64>,
        option: RPCOption,
    ) -> Result<VoteResponse<u64>, RPCError<u64, PeerNode, RaftError<u64>>> {
        self.call(
            Method::Vote,
            &message,
            option.hard_ttl().max(ROUND_TRIP_LIMIT),
        )
        .await
    }

    fn backoff(&self) -> Backoff {
        // openraft's default of 500 ms is longer than a whole election with the `fast` preset.
        Backoff::new(std::iter::repeat(self.links.times.heartbeat))
    }
}
