//! Finds nodes whose address has changed, without needing a quorum.
//!
//! Addresses from the config file, the cluster state and other nodes are only hints. A node is dialed
//! at a new address once it has answered there under its id and has seen its last store mark, and
//! only if it has left the old one or the same process answers at both. The leader then stores the
//! address in the Raft membership. That is safe because every message names its recipient's id.
//!
//! A copy of a member has the same id. Each process therefore asks every peer whether that peer
//! still reaches another one, and stops if so. While the original is off, a copy stays silent, because
//! no peer reaches it at the address that it announces.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use cluster_core::NodeId;
use cluster_proto::v1;
use cluster_proto::v1::raft_client::RaftClient;
use futures_util::future::join_all;
use openraft::ChangeMembers;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};
use tonic::Request;
use tonic::transport::Channel;

use super::network::TransportContext;
use crate::peer::handshake;
use crate::raft::results::Refusal;
use crate::raft::storage::state_machine::AppliedState;
use crate::raft::types::{PeerNode, Raft};
use crate::sys::secret::Call;
use crate::sys::timers;

/// The method name that a call is signed for.
pub const METHOD: &str = "Locate";
/// How often a node that does not answer is looked for.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// How often a node that answers is asked again. One that moves calls by itself.
const RECHECK_INTERVAL: Duration = Duration::from_secs(10);
/// The timeout of a call. One that asks for clearance waits for another call, and gets twice this.
const CALL_LIMIT: Duration = Duration::from_millis(1500);

/// Both sides of the `Locate` call.
#[derive(Clone)]
pub(crate) struct Locator {
    pub raft: Raft,
    pub links: Arc<TransportContext>,
    pub applied: watch::Receiver<Arc<AppliedState>>,
}

/// Who is at an address.
enum Answer {
    /// The node that was called.
    Node(v1::LocateReply),
    /// Another member of this cluster.
    Other(String),
    Nobody,
}

impl Locator {
    /// Runs until it is dropped.
    pub async fn run(self) {
        let mut found_at: BTreeMap<u64, Instant> = BTreeMap::new();
        let locations = &self.links.locations;
        loop {
            found_at.retain(|id, at| {
                let is_usable = *id == self.links.identity.node_id || locations.may_call(*id);
                !locations.take_hinted(*id) && is_usable && at.elapsed() < RECHECK_INTERVAL
            });
            let nodes = self.nodes();
            let due = nodes.iter().filter(|(id, _)| !found_at.contains_key(id));
            let searches = due.map(async |(id, node)| (*id, Box::pin(self.find(*id, node)).await));
            let mut problems = Vec::new();
            for (id, outcome) in join_all(searches).await {
                match outcome {
                    Ok(()) => drop(found_at.insert(id, Instant::now())),
                    Err(problem) => problems.extend(problem),
                }
            }
            locations.set_problems(problems);
            Box::pin(self.store_addresses(|id| found_at.contains_key(&id))).await;
            timers::sleep(RETRY_INTERVAL).await;
        }
    }

    fn nodes(&self) -> BTreeMap<u64, PeerNode> {
        let membership = Arc::clone(&self.raft.metrics().borrow().membership_config);
        let nodes = membership.nodes();
        nodes.map(|(id, node)| (*id, node.clone())).collect()
    }

    /// Makes sure that node `id` is dialed where it answers. An error has a text if the address is
    /// known to be outdated, and none if the node may just be down.
    async fn find(&self, id: u64, node: &PeerNode) -> Result<(), Option<String>> {
        let (locations, name) = (&self.links.locations, &node.name);
        let dialed = locations.address(id, node);
        // Behind NAT a host may be unable to call itself, so it does so only after a move.
        if id == self.links.identity.node_id && dialed == locations.own_address() {
            return Ok(());
        }
        let occupant = match self.introduce(id, &dialed).await {
            Answer::Node(reply) => {
                let own = reply.addresses.iter().find(|it| it.node == id);
                let announced = own.map_or(&dialed, |own| &own.address);
                self.dial_at(id, node, &dialed);
                if *announced == dialed {
                    return Ok(());
                }
                match self.ask(id, announced, false).await {
                    Answer::Node(there) if there.nonce == reply.nonce => {
                        self.dial_at(id, node, announced)
                    }
                    Answer::Other(other) => {
                        return Err(Some(format!(
                            "{name} is at {dialed} but is configured for {announced}, which belongs to {other}"
                        )));
                    }
                    Answer::Node(_) | Answer::Nobody => {}
                }
                return Ok(());
            }
            Answer::Other(occupant) => Some(occupant),
            Answer::Nobody => None,
        };
        let mut candidates = BTreeSet::from_iter(locations.hints(id));
        candidates.insert(node.address.clone());
        candidates.extend(locations.listed(name).map(str::to_owned));
        let state = Arc::clone(&self.applied.borrow().state);
        let member = state.member_of(NodeId(id));
        candidates.extend(member.map(|(_, member)| member.addresses.peer.clone()));
        candidates.remove(&dialed);
        let answers = join_all(candidates.iter().map(|it| self.introduce(id, it))).await;
        let mut answers = candidates.iter().zip(answers);
        if let Some((address, _)) = answers.find(|(_, answer)| matches!(answer, Answer::Node(_))) {
            self.dial_at(id, node, address);
            return Ok(());
        }
        Err(occupant
            .map(|other| format!("{name} is dialed at {dialed}, which now belongs to {other}")))
    }

    fn dial_at(&self, id: u64, node: &PeerNode, address: &str) {
        let before = self.links.locations.address(id, node);
        if before != address {
            tracing::info!(
                node = node.name,
                before,
                address,
                "found a member at a new address"
            );
        }
        self.links.locations.set_found(id, address);
    }

    /// On the leader, writes the addresses that were found into the Raft membership.
    async fn store_addresses(&self, is_found: impl Fn(u64) -> bool) {
        let metrics = self.raft.metrics().borrow().clone();
        let is_joint = metrics
            .membership_config
            .membership()
            .get_joint_config()
            .len()
            > 1;
        if !metrics.state.is_leader() || is_joint {
            return;
        }
        let mut moved = self.nodes();
        moved.retain(|id, node| {
            let address = self.links.locations.address(*id, node);
            is_found(*id) && std::mem::replace(&mut node.address, address) != node.address
        });
        if moved.is_empty() {
            return;
        }
        let change = self
            .raft
            .change_membership(ChangeMembers::SetNodes(moved), true);
        if !matches!(timeout(CALL_LIMIT, change).await, Ok(Ok(_))) {
            tracing::debug!("could not store the new addresses in the Raft membership yet");
        }
    }

    /// Calls node `id`, and asks it for clearance unless it has given that.
    async fn introduce(&self, id: u64, address: &str) -> Answer {
        let (own, locations) = (self.links.identity.node_id, &self.links.locations);
        let needs_clearance = id != own && !locations.is_cleared_by(id);
        let answer = self.ask(id, address, needs_clearance).await;
        match &answer {
            Answer::Node(reply) if id == own && reply.nonce != self.nonce() => {
                self.stop_as_copy(address)
            }
            Answer::Node(reply) => {
                locations.set_unopposed(id, reply.addresses.iter().any(|it| it.node == own));
                answer
            }
            Answer::Other(_) | Answer::Nobody => answer,
        }
    }

    fn stop_as_copy(&self, original_at: &str) -> Answer {
        self.links.failure.fail(&format!(
            "this host has a copy of a member that is running at {original_at}. Stop one of them. To \
             make this host another member, empty its state_dir and data directory and join it"
        ));
        Answer::Nobody
    }

    async fn ask(&self, id: u64, address: &str, needs_clearance: bool) -> Answer {
        let (links, own) = (&self.links, &self.links.identity);
        let Ok(channel) = links.channels.to(address, links.tls.as_ref(), &links.times) else {
            return Answer::Nobody;
        };
        let message = v1::LocateRequest {
            cluster_id: own.cluster_id.clone(),
            generation: own.generation,
            from: own.node_id,
            to: id,
            nonce: self.nonce(),
            seen: Some(links.seen.of(id).into()),
            needs_clearance,
            addresses: self.addresses(),
        };
        let (from, to) = (own.node_id.to_string(), id.to_string());
        let call = Call {
            cluster_id: &own.cluster_id,
            generation: own.generation,
            from: &from,
            to: &to,
            method: METHOD,
        };
        let send = |mut client: RaftClient<Channel>, request: Request<v1::LocateRequest>| async move {
            client.locate(request).await
        };
        let recipient = (RaftClient::new(channel), address);
        let reply = Box::pin(handshake::call(
            &links.secret,
            recipient,
            call,
            message,
            send,
        ));
        let limit = CALL_LIMIT * (1 + u32::from(needs_clearance));
        let reply = match timeout(limit, reply).await {
            Ok(Ok(reply)) => reply.into_inner(),
            Ok(Err(_)) | Err(_) => return Answer::Nobody,
        };
        self.add_hints(reply.node, &reply.addresses);
        if reply.node != id {
            let occupant = self.nodes().remove(&reply.node).map(|node| node.name);
            return Answer::Other(occupant.unwrap_or_else(|| format!("node {}", reply.node)));
        }
        let seen = reply.seen.unwrap_or_default().into();
        // A copy looks rolled back once its original has written. The remedy for a rollback would
        // replace that healthy member.
        if !reply.original_at.is_empty() {
            let _ = links.record_rollback(id, seen);
            return self.stop_as_copy(&reply.original_at);
        }
        match links.check_own_mark(id, seen) {
            Ok(()) => Answer::Node(reply),
            Err(_has_stopped) => Answer::Nobody,
        }
    }

    /// Answers an authenticated call from a node of this group, also if it is meant for another.
    pub async fn answer(&self, request: v1::LocateRequest) -> Result<v1::LocateReply, Refusal> {
        let (own, from) = (self.links.identity.node_id, request.from);
        let mut original_at = String::new();
        if request.to == own {
            let checked = self
                .links
                .check_own_mark(from, request.seen.unwrap_or_default().into());
            checked.map_err(|error| Refusal::Failed(error.to_string()))?;
            if from != own {
                self.links.locations.set_reached();
            }
            if request.needs_clearance
                && let Some(node) = self.nodes().remove(&from)
            {
                let dialed = self.links.locations.address(from, &node);
                let answer = Box::pin(self.ask(from, &dialed, false)).await;
                if matches!(answer, Answer::Node(reply) if reply.nonce != request.nonce) {
                    original_at = dialed;
                }
            }
        }
        if original_at.is_empty() {
            self.add_hints(from, &request.addresses);
        }
        Ok(v1::LocateReply {
            node: own,
            nonce: self.nonce(),
            seen: Some(self.links.seen.of(from).into()),
            original_at,
            addresses: self.addresses(),
        })
    }

    /// Identifies this process.
    fn nonce(&self) -> u64 {
        self.links.store.opened_at().nonce
    }

    /// This node's configured address, and where it dials the others.
    fn addresses(&self) -> Vec<v1::NodeAddress> {
        let (own, locations) = (self.links.identity.node_id, &self.links.locations);
        let others = self.nodes().into_iter().filter(|(id, _)| *id != own);
        let others = others.map(|(id, node)| (id, locations.address(id, &node)));
        let all = others.chain([(own, locations.own_address().to_owned())]);
        all.map(|(node, address)| v1::NodeAddress { node, address })
            .collect()
    }

    fn add_hints(&self, source: u64, addresses: &[v1::NodeAddress]) {
        for hint in addresses {
            self.links
                .locations
                .add_hint(hint.node, source, &hint.address);
        }
    }
}
