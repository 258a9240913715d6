//! Forms the Raft group exactly once, or joins an existing one.
//!
//! The group forms only when every listed member is reachable and reports an empty store, an empty
//! or adoptable data directory, and the same member list. No timeout forms it with fewer members,
//! which could create two clusters.
//!
//! The first member in sorted order coordinates: it persists its own identity, assigns the others
//! theirs, and only then initializes Raft. After a crash it can resume, because no member can have
//! voted while its log is empty.

use std::sync::Arc;
use std::time::Duration;

use cluster_core::base::lease::LeaseTimes;
use cluster_core::cluster::feature_version::{self, TooOld};
use cluster_proto::v1;
use cluster_proto::v1::raft_client::RaftClient;
use futures_util::future::join_all;
use tonic::Request;

use super::{ADOPTABLE, DataDir, GroupStatus, JoinHandler, JoinState, ListedMember, STANDBY};
use crate::peer::handshake::{self, Content};
use crate::raft::channels::Channels;
use crate::raft::types::{Founder, Identity, PeerNode};
use crate::sys::secret::{Call, ClusterSecret};
use crate::sys::tls::Connector;

/// Interval between probes of the other members.
const PROBE_INTERVAL: Duration = Duration::from_millis(200);
/// Timeout of one RPC to another member.
const ASK_LIMIT: Duration = Duration::from_secs(2);

type Client = RaftClient<tonic::transport::Channel>;

/// Why a call to another member's `JoinHandler` failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum JoinError {
    #[error("invalid address: {0}")]
    InvalidAddress(String),
    #[error("the address belongs to member {0}")]
    OtherMember(String),
    #[error("it is already node {node_id} of cluster {cluster_id}")]
    OtherIdentity { node_id: u64, cluster_id: String },
    #[error("no response within {}s", ASK_LIMIT.as_secs())]
    TimedOut,
    #[error(transparent)]
    TooOld(TooOld),
    #[error("unreachable")]
    Unreachable,
    #[error("{0}")]
    Refused(String),
}

/// The client for other members' `JoinHandler`s.
#[derive(Clone)]
pub(crate) struct JoinClient {
    pub channels: Arc<Channels>,
    pub tls: Option<Connector>,
    pub times: LeaseTimes,
    pub own: String,
    pub secret: ClusterSecret,
}

impl JoinClient {
    fn client(&self, address: &str) -> Result<Client, JoinError> {
        let channel = self.channels.to(address, self.tls.as_ref(), &self.times);
        channel
            .map(RaftClient::new)
            .map_err(|error| JoinError::InvalidAddress(error.to_string()))
    }

    async fn call<M, T, F>(
        &self,
        method: &str,
        (to, address): (&str, &str),
        message: M,
        send: impl FnMut(Client, Request<M>) -> F,
    ) -> Result<T, JoinError>
    where
        M: Content + Clone,
        F: Future<Output = Result<tonic::Response<T>, tonic::Status>>,
    {
        let call = Call {
            cluster_id: "",
            generation: 0,
            from: &self.own,
            to,
            method,
        };
        let recipient = (self.client(address)?, address);
        let reply = Box::pin(handshake::call(
            &self.secret,
            recipient,
            call,
            message,
            send,
        ));
        with_timeout(async { reply.await.inspect_err(|status| self.note_refusal(status)) }).await
    }

    /// Switches to TLS if the refusal asks for it.
    pub fn note_refusal(&self, status: &tonic::Status) {
        if let Some(tls) = &self.tls {
            tls.note_refusal(status);
        }
    }

    /// Probes the state of member `to`.
    pub async fn probe(&self, to: &str, address: &str) -> Result<v1::ProbeReply, JoinError> {
        let message = v1::ProbeRequest {
            from: self.own.clone(),
            to: to.to_owned(),
        };
        let send = |mut client: Client, request: Request<v1::ProbeRequest>| async move {
            client.probe(request).await
        };
        let reply = self.call("Probe", (to, address), message, send).await?;
        if reply.name != to {
            Err(JoinError::OtherMember(reply.name))
        } else if reply.feature_version < feature_version::OLDEST {
            Err(JoinError::TooOld(TooOld))
        } else {
            Ok(reply)
        }
    }

    /// Assigns `identity` to member `to`. Idempotent.
    pub async fn adopt(
        &self,
        to: &str,
        address: &str,
        identity: &Identity,
        list_hash: Option<&str>,
    ) -> Result<(), JoinError> {
        let reply = self.probe(to, address).await?;
        if !reply.cluster_id.is_empty() {
            let same = reply.cluster_id == identity.cluster_id
                && reply.generation == identity.generation
                && reply.node_id == identity.node_id;
            return if same {
                Ok(())
            } else {
                Err(JoinError::OtherIdentity {
                    node_id: reply.node_id,
                    cluster_id: reply.cluster_id,
                })
            };
        }
        let message = v1::AdoptRequest {
            from: self.own.clone(),
            to: to.to_owned(),
            nonce: reply.nonce,
            cluster_id: identity.cluster_id.clone(),
            generation: identity.generation,
            node_id: identity.node_id,
            list_hash: list_hash.unwrap_or_default().to_owned(),
        };
        let send = |mut client: Client, request: Request<v1::AdoptRequest>| async move {
            client.adopt(request).await
        };
        self.call("Adopt", (to, address), message, send).await?;
        Ok(())
    }

    async fn ask_to_join(&self, to: &ListedMember, own: &ListedMember, nonce: u64) -> String {
        let name = to.name.as_str();
        let message = v1::JoinRequest {
            from: own.name.to_string(),
            to: name.to_owned(),
            address: own.address.clone(),
            nonce,
            kind: format!("{:?}", own.kind).to_lowercase(),
        };
        let send = |mut client: Client, request: Request<v1::JoinRequest>| async move {
            client.join(request).await
        };
        self.call("Join", (name, to.address.as_str()), message, send)
            .await
            .map_or_else(|cause| cause.to_string(), |reply| reply.waiting_for)
    }
}

async fn with_timeout<T>(
    call: impl Future<Output = Result<tonic::Response<T>, tonic::Status>>,
) -> Result<T, JoinError> {
    match tokio::time::timeout(ASK_LIMIT, call).await {
        Err(_elapsed) => Err(JoinError::TimedOut),
        Ok(Err(status)) if status.code() == tonic::Code::Unavailable => Err(JoinError::Unreachable),
        Ok(Err(status)) => Err(JoinError::Refused(status.message().to_owned())),
        Ok(Ok(reply)) => Ok(reply.into_inner()),
    }
}

/// The outcome of probing all other members.
#[derive(Debug, PartialEq, Eq)]
enum ProbeOutcome {
    /// Every listed member is ready.
    Complete,
    /// The members at these indexes already belong to a cluster, so no new one is formed.
    ClusterExists(Vec<usize>),
    /// A member is unreachable or not ready.
    Waiting(String),
}

/// Waits, without a timeout, until this member has an identity.
pub(crate) async fn find_identity(
    handler: &JoinHandler,
    join_client: &JoinClient,
    join_only: bool,
) -> Identity {
    let state = &*handler.shared;
    let mut last_logged = String::new();
    loop {
        if let Some(identity) = state.store.identity() {
            if !identity.founders.is_empty() && state.store.is_pristine() {
                assign_identities(state, join_client, &identity).await;
            }
            state
                .status
                .send_replace(GroupStatus::Member(identity.clone()));
            return identity;
        }
        let waiting = probe_all(state, join_client, join_only).await;
        if let Some(cause) = waiting
            && state.store.identity().is_none()
        {
            if last_logged != cause {
                tracing::info!(reason = "group-not-formed", "{cause}");
                last_logged.clone_from(&cause);
            }
            state.status.send_replace(GroupStatus::Waiting(cause));
            let mut status = state.status.subscribe();
            let is_member = status.wait_for(|status| matches!(status, GroupStatus::Member(_)));
            // On timeout, probe again. The sender lives as long as the join handler.
            let _ = tokio::time::timeout(PROBE_INTERVAL, is_member).await;
        }
    }
}

/// Probes all other members once, and returns what this member is waiting for.
async fn probe_all(state: &JoinState, join_client: &JoinClient, join_only: bool) -> Option<String> {
    let members = state.list.members();
    let answers = join_all(members.iter().map(|member| async {
        if member.name == state.own {
            return None;
        }
        Some(
            join_client
                .probe(member.name.as_str(), &member.address)
                .await,
        )
    }))
    .await;
    match evaluate(state, &answers) {
        ProbeOutcome::Waiting(cause) => Some(cause),
        ProbeOutcome::ClusterExists(in_cluster) => {
            let own = members.iter().find(|member| member.name == state.own)?;
            let mut waiting = None;
            for index in in_cluster {
                waiting = Some(
                    join_client
                        .ask_to_join(&members[index], own, state.nonce)
                        .await,
                );
            }
            waiting
        }
        // The first host of a cluster that has grown lists only itself.
        ProbeOutcome::Complete if join_only => Some(format!(
            "the Raft store is empty and join_only is set: run `clusterctl members replace {}` on \
             another member, or remove join_only to form a new cluster",
            state.own
        )),
        ProbeOutcome::Complete if *state.list.first() == state.own => create_identity(state)
            .await
            .err()
            .map(|error| format!("could not store the Raft identity: {error}")),
        ProbeOutcome::Complete => Some(format!(
            "waiting for {} to form the Raft group",
            state.list.first()
        )),
    }
}

fn evaluate(
    state: &JoinState,
    answers: &[Option<Result<v1::ProbeReply, JoinError>>],
) -> ProbeOutcome {
    let members = state.list.members();
    let reply = |index: usize| match &answers[index] {
        Some(Ok(reply)) => Some(reply),
        _ => None,
    };
    let in_cluster: Vec<usize> = (0..members.len())
        .filter(|index| reply(*index).is_some_and(|reply| !reply.cluster_id.is_empty()))
        .collect();
    if !in_cluster.is_empty() {
        return ProbeOutcome::ClusterExists(in_cluster);
    }
    let (mut adoptable, mut standbys) = (Vec::new(), Vec::new());
    for (member, answer) in members.iter().zip(answers) {
        let name = &member.name;
        let (data_dir, system) = match answer {
            None => (
                state.data_dir.as_str(),
                state.data_dir.system_identifier().unwrap_or(0),
            ),
            Some(Err(cause)) => {
                return ProbeOutcome::Waiting(format!("waiting for {name}: {cause}"));
            }
            Some(Ok(reply)) if reply.list_hash != state.list.hash() => {
                return ProbeOutcome::Waiting(format!(
                    "the member list of {name} differs from this member's; use the same list \
                     on every member"
                ));
            }
            Some(Ok(reply)) if !reply.store_is_empty => {
                return ProbeOutcome::Waiting(format!("the Raft store of {name} is not empty"));
            }
            Some(Ok(reply)) => (reply.data_dir.as_str(), reply.system_identifier),
        };
        if data_dir == ADOPTABLE {
            adoptable.push((name.to_string(), system));
        } else if data_dir == STANDBY {
            standbys.push((name.to_string(), system));
        } else if data_dir != DataDir::Empty.as_str() && data_dir != DataDir::None.as_str() {
            return ProbeOutcome::Waiting(format!(
                "the data directory of {name} has state \"{data_dir}\": it contains data \
                 that belongs to no Raft voter; move it away, or adopt it with clusterd \
                 --take-over"
            ));
        }
    }
    check_databases(&adoptable, &standbys).map_or(ProbeOutcome::Complete, ProbeOutcome::Waiting)
}

/// Validates the members' existing databases, given as (member name, system identifier). At most
/// one may bootstrap the cluster, and any others must be its standbys.
fn check_databases(adoptable: &[(String, u64)], standbys: &[(String, u64)]) -> Option<String> {
    let names = |databases_found: &[(String, u64)]| -> String {
        let names: Vec<&str> = databases_found
            .iter()
            .map(|(name, _)| name.as_str())
            .collect();
        names.join(" and ")
    };
    if adoptable.len() > 1 {
        return Some(format!(
            "{} each have an existing database, but only one is allowed; adopt its standbys \
             with clusterd --take-over, or empty the other data directories so that they are \
             cloned",
            names(adoptable)
        ));
    }
    let Some((primary, system)) = adoptable.first() else {
        return (!standbys.is_empty()).then(|| {
            format!(
                "{}: a standby can only be taken over together with its primary, which no \
                 member has; run clusterd --take-over on the primary's host",
                names(standbys)
            )
        });
    };
    let mismatched: Vec<String> = standbys
        .iter()
        .filter(|(_, system_id)| system_id != system)
        .map(|(name, system_id)| format!("{name} (system identifier {system_id})"))
        .collect();
    (!mismatched.is_empty()).then(|| {
        format!(
            "{} is not a standby of the database on {primary} (system identifier {system}); \
             stop clusterd there and restart it with an empty data directory",
            mismatched.join(" and ")
        )
    })
}

/// Persists the coordinator's identity: the first and only irreversible step of forming the group.
async fn create_identity(state: &JoinState) -> std::io::Result<()> {
    let node = |member: &ListedMember| PeerNode {
        name: member.name.to_string(),
        address: member.address.clone(),
    };
    let founders: Vec<Founder> = (1..)
        .zip(state.list.members())
        .map(|(node_id, member)| Founder {
            node_id,
            node: node(member),
        })
        .collect();
    let identity = Identity {
        cluster_id: format!("{:032x}", rand::random::<u128>()),
        generation: 1,
        node_id: 1,
        founders,
    };
    tracing::info!(cluster = identity.cluster_id, "forming the Raft group");
    state.store.adopt(identity).await
}

/// Assigns every other founder its identity, and returns once all have persisted it.
async fn assign_identities(state: &JoinState, join_client: &JoinClient, own: &Identity) {
    for founder in &own.founders {
        if founder.node_id == own.node_id {
            continue;
        }
        let identity = Identity {
            node_id: founder.node_id,
            founders: Vec::new(),
            ..own.clone()
        };
        let PeerNode { name, address } = &founder.node;
        loop {
            let result = join_client
                .adopt(name, address, &identity, Some(state.list.hash()))
                .await;
            let Err(cause) = result else { break };
            state.status.send_replace(GroupStatus::Waiting(format!(
                "forming the Raft group: waiting for {name}: {cause}"
            )));
            tokio::time::sleep(PROBE_INTERVAL).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::check_databases;

    fn owned_pairs(names: &[(&str, u64)]) -> Vec<(String, u64)> {
        let owned = names
            .iter()
            .map(|(name, system_id)| ((*name).to_owned(), *system_id));
        owned.collect()
    }

    #[test]
    fn formation_accepts_only_one_database_and_its_standbys() {
        let ask = |primaries: &[(&str, u64)], standbys: &[(&str, u64)]| {
            check_databases(&owned_pairs(primaries), &owned_pairs(standbys))
        };
        assert_eq!(ask(&[], &[]), None);
        assert_eq!(ask(&[("a", 7)], &[]), None);
        assert_eq!(ask(&[("a", 7)], &[("b", 7), ("c", 7)]), None);
        let problem = |primaries, standbys| ask(primaries, standbys).unwrap_or_default();
        assert!(problem(&[("a", 7), ("b", 7)], &[]).contains("a and b each have"));
        assert!(problem(&[], &[("b", 7)]).contains("which no member has"));
        let cause = problem(&[("a", 7)], &[("b", 7), ("c", 8)]);
        assert!(
            cause.starts_with("c (system identifier 8) is not a standby"),
            "{cause}"
        );
        let cause = problem(&[("a", 7)], &[("b", 0)]);
        assert!(
            cause.contains("is not a standby"),
            "an older version reports no system identifier: {cause}"
        );
    }
}
