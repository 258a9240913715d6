//! Validates incoming Raft messages before passing them to openraft.
//!
//! The gRPC service has authenticated them. A member answers only messages addressed to the node id
//! in its store, for its own cluster and generation, and none from a removed node.
//!
//! openraft counts even a conflict response as an acknowledgement, so a wiped store must not answer
//! at all: it has no id, and no Raft instance is attached.

use std::collections::BTreeMap;
use std::sync::Arc;

use cluster_core::{Member, MemberName, NodeId};
use cluster_proto::v1;
use openraft::raft::{AppendEntriesRequest, InstallSnapshotRequest, VoteRequest};
use parking_lot::{Mutex, RwLock};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::watch;
use tokio::time::Instant;

use super::locator::Locator;
use super::method::Method;
use super::network::TransportContext;
use crate::raft::membership::{GroupStatus, JoinHandler};
use crate::raft::results::Refusal;
use crate::raft::storage::codec::{self, CodecError};
use crate::raft::storage::state_machine::AppliedState;
use crate::raft::types::{Raft, TypeConfig};
use crate::sys::secret::ClusterSecret;

/// The maximum number of nodes whose refusals are logged; more than any group has.
const MAX_LOGGED_REFUSALS: usize = 64;

/// The receiving side of the Raft transport. It exists before Raft starts; clones share their
/// state.
#[derive(Clone)]
pub struct Inbox {
    secret: ClusterSecret,
    attached: Arc<RwLock<Option<Attached>>>,
    join_handler: Arc<RwLock<Option<JoinHandler>>>,
    status: Arc<watch::Sender<GroupStatus>>,
    refused: Arc<Mutex<BTreeMap<u64, String>>>,
}

/// The running Raft instance that receives the messages.
#[derive(Clone)]
pub struct Attached {
    /// The openraft handle.
    pub raft: Raft,
    /// The shared transport state.
    pub links: Arc<TransportContext>,
    /// The applied cluster state.
    pub applied: watch::Receiver<Arc<AppliedState>>,
    /// Vote requests are refused until this time, because openraft forgets its leader lease on
    /// restart.
    pub refuse_votes_until: Instant,
    /// When a message from a leader was last received.
    pub last_leader_contact: Arc<watch::Sender<Option<Instant>>>,
}

impl Inbox {
    /// Creates an inbox with no Raft instance attached.
    pub fn new(secret: ClusterSecret) -> Inbox {
        Inbox {
            secret,
            attached: Arc::default(),
            join_handler: Arc::default(),
            status: Arc::new(watch::channel(GroupStatus::default()).0),
            refused: Arc::default(),
        }
    }

    /// Watches this member's progress in joining the group.
    pub fn status(&self) -> watch::Receiver<GroupStatus> {
        self.status.subscribe()
    }

    pub(crate) fn status_sender(&self) -> Arc<watch::Sender<GroupStatus>> {
        Arc::clone(&self.status)
    }

    pub(crate) fn set_join_handler(&self, handler: JoinHandler) {
        *self.join_handler.write() = Some(handler);
    }

    /// The join handler, once the store is open.
    pub fn join_handler(&self) -> Option<JoinHandler> {
        self.join_handler.read().clone()
    }

    /// Starts passing messages to `attached`.
    pub fn attach(&self, attached: Attached) {
        self.secret
            .replay()
            .set_node(attached.links.identity.node_id);
        *self.attached.write() = Some(attached);
    }

    /// Refuses all further messages.
    pub fn detach(&self) {
        *self.attached.write() = None;
        *self.join_handler.write() = None;
    }

    /// The cluster secret.
    pub fn secret(&self) -> &ClusterSecret {
        &self.secret
    }

    /// Whether the caller `name` with this node id is known to have been removed or replaced.
    pub fn has_removed(&self, name: &MemberName, node: NodeId) -> bool {
        let attached = self.attached.read();
        attached.as_ref().is_some_and(|attached| {
            let applied = attached.applied.borrow();
            applied.state.has_removed(name, Some(node))
        })
    }

    /// Handles one authenticated message.
    ///
    /// # Errors
    ///
    /// [`Refusal`].
    pub async fn handle(
        &self,
        method: Method,
        incoming: v1::RaftRequest,
    ) -> Result<v1::RaftReply, Refusal> {
        let attached = self.attached()?;
        if let Err(refusal) = attached.check(method, &incoming) {
            self.log_once(incoming.from, &refusal);
            return Err(refusal);
        }
        let payload = attached.dispatch(method, &incoming).await?;
        let links = &attached.links;
        if let Some(cause) = links.failure.cause() {
            return Err(Refusal::Failed(cause));
        }
        Ok(v1::RaftReply {
            from: links.identity.node_id,
            mark: Some(links.store.mark().into()),
            seen: Some(links.seen.of(incoming.from).into()),
            payload,
        })
    }
}

impl Inbox {
    /// Handles one authenticated `Locate` call.
    ///
    /// # Errors
    ///
    /// [`Refusal`].
    pub async fn locate(&self, request: v1::LocateRequest) -> Result<v1::LocateReply, Refusal> {
        let attached = self.attached()?;
        attached.check_sender(&request.cluster_id, request.generation, request.from)?;
        let locator = Locator {
            raft: attached.raft,
            links: attached.links,
            applied: attached.applied,
        };
        locator.answer(request).await
    }

    fn attached(&self) -> Result<Attached, Refusal> {
        let attached = self.attached.read();
        attached.clone().ok_or_else(|| {
            Refusal::Unavailable("this member does not belong to a cluster yet".to_owned())
        })
    }

    /// Logs each distinct refusal once, because a misdirected peer retries many times a second.
    fn log_once(&self, from: u64, refusal: &Refusal) {
        let Refusal::WrongRecipient(cause) = refusal else {
            return;
        };
        let mut logged = self.refused.lock();
        if logged.get(&from) != Some(cause) && logged.len() < MAX_LOGGED_REFUSALS {
            logged.insert(from, cause.clone());
            tracing::warn!(
                from,
                reason = "raft-refused",
                "refused Raft message from node {from}: {cause}"
            );
        }
    }
}

impl Attached {
    fn check_sender(&self, cluster_id: &str, generation: u64, from: u64) -> Result<(), Refusal> {
        let own = &self.links.identity;
        if let Some(cause) = self.links.failure.cause() {
            return Err(Refusal::Failed(cause));
        }
        if cluster_id != own.cluster_id || generation != own.generation {
            return Err(Refusal::WrongRecipient(format!(
                "this is generation {} of cluster {}, not generation {generation} of {cluster_id}",
                own.generation, own.cluster_id
            )));
        }
        if self.has_removed_node(from) {
            return Err(Refusal::WrongRecipient(format!(
                "node {from} has been removed from this cluster"
            )));
        }
        Ok(())
    }

    fn check(&self, method: Method, incoming: &v1::RaftRequest) -> Result<(), Refusal> {
        self.check_sender(&incoming.cluster_id, incoming.generation, incoming.from)?;
        let own = self.links.identity.node_id;
        if incoming.to != own {
            return Err(Refusal::WrongRecipient(format!(
                "this is node {own}, not node {}",
                incoming.to
            )));
        }
        self.links
            .check_own_mark(incoming.from, incoming.seen.unwrap_or_default().into())
            .map_err(|error| Refusal::Failed(error.to_string()))?;
        let mark = incoming.mark.unwrap_or_default();
        self.links.seen.record(incoming.from, mark.into());
        self.links.quorum_monitor.called(incoming.from);
        if method == Method::Vote {
            self.check_vote(incoming.from)?;
        }
        Ok(())
    }

    /// An unknown node may be a leader that joined while this member was away. A node's id is the
    /// index of the entry that added it, so it is known to be removed only once that is applied.
    fn has_removed_node(&self, node: u64) -> bool {
        let applied = Arc::clone(&self.applied.borrow());
        let id = NodeId(node);
        let has_id = |member: &Member| member.node == id || member.joining == Some(id);
        if applied.state.identity.is_none()
            || applied.index < node
            || applied.state.members.values().any(has_id)
        {
            return false;
        }
        // It may lead until the membership without it is committed.
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow();
        let config = &metrics.membership_config;
        let is_committed = config.log_id().is_some_and(|at| at.index <= applied.index);
        is_committed && config.membership().get_node(&node).is_none()
    }

    fn check_vote(&self, from: u64) -> Result<(), Refusal> {
        if Instant::now() < self.refuse_votes_until {
            return Err(Refusal::Unavailable(
                "this member has just started and is not voting yet".to_owned(),
            ));
        }
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow();
        let membership = metrics.membership_config.membership();
        let is_known = membership.voter_ids().any(|voter| voter == from);
        // A new node has no membership yet and cannot know the voters.
        if !is_known && membership.voter_ids().next().is_some() {
            return Err(Refusal::WrongRecipient(format!(
                "node {from} is not a voter in this cluster"
            )));
        }
        Ok(())
    }

    async fn dispatch(
        &self,
        method: Method,
        incoming: &v1::RaftRequest,
    ) -> Result<Vec<u8>, Refusal> {
        let stopped = |error: &dyn std::fmt::Display| Refusal::Unavailable(error.to_string());
        match method {
            Method::AppendStream => {
                let message: AppendEntriesRequest<TypeConfig> = self.decode(incoming)?;
                let vote = message.vote;
                let answer = self
                    .raft
                    .append_entries(message)
                    .await
                    .map_err(|error| stopped(&error))?;
                if !matches!(answer, openraft::raft::AppendEntriesResponse::HigherVote(_))
                    && vote.is_committed()
                {
                    self.last_leader_contact.send_replace(Some(Instant::now()));
                }
                encode_reply(&answer)
            }
            Method::Vote => {
                let message: VoteRequest<u64> = self.decode(incoming)?;
                encode_reply(
                    &self
                        .raft
                        .vote(message)
                        .await
                        .map_err(|error| stopped(&error))?,
                )
            }
            Method::InstallSnapshot => {
                let message: InstallSnapshotRequest<TypeConfig> = self.decode(incoming)?;
                match self.raft.install_snapshot(message).await {
                    Ok(answer) => encode_reply(&Ok::<_, ()>(answer)),
                    Err(openraft::error::RaftError::APIError(error)) => {
                        encode_reply(&Err::<(), _>(error))
                    }
                    Err(openraft::error::RaftError::Fatal(error)) => Err(stopped(&error)),
                }
            }
        }
    }

    /// Decodes the payload. An authenticated peer that sends unknown content runs a newer version;
    /// ignoring it could make the state diverge, so this member stops.
    fn decode<T: Serialize + DeserializeOwned>(
        &self,
        incoming: &v1::RaftRequest,
    ) -> Result<T, Refusal> {
        codec::from_json(&incoming.payload).map_err(|error: CodecError| {
            let cause = format!(
                "could not decode a Raft message from node {}: {error}; run the same \
                 clusterd version as the leader",
                incoming.from
            );
            self.links.failure.fail(&cause);
            Refusal::Undecodable(cause)
        })
    }
}

fn encode_reply<T: Serialize>(answer: &T) -> Result<Vec<u8>, Refusal> {
    codec::to_json(answer).map_err(|error| Refusal::Undecodable(error.to_string()))
}
