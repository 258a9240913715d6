//! The client of the `Survivors` service.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use cluster_core::MemberName;
use cluster_core::base::lease::Preset;
use cluster_core::features::quorum_recovery::plan::{RecoveryPlan, Survivor};
use cluster_core::features::quorum_recovery::state::RaftGeneration;
use cluster_proto::v1;
use cluster_proto::v1::survivors_client::SurvivorsClient;
use tonic::Request;
use tonic::transport::Channel;

use crate::peer::handshake::{self, Content};
use crate::raft::membership::formation::{JoinClient, JoinError};
use crate::raft::storage::codec;
use crate::raft::store::ClusterStore;
use crate::raft::types::Identity;
use crate::sys::secret::Call;

/// Longer than a member may take to read the WAL archive.
const INSPECT_TIMEOUT: Duration = Duration::from_secs(90);
const INSTALL_TIMEOUT: Duration = Duration::from_secs(60);
const CHECK_TIMEOUT: Duration = Duration::from_secs(2);

/// The largest request or reply, in bytes. They carry the whole cluster state.
pub const MAX_MESSAGE_BYTES: usize = 32 << 20;

type Client = SurvivorsClient<Channel>;

/// Why a call failed.
#[derive(Debug, thiserror::Error)]
pub enum CallError {
    /// The member refused the call, or could not be reached.
    #[error("{0}")]
    Failed(String),
    /// The member did not answer.
    #[error("no response within {} s", .0.as_secs())]
    TimedOut(Duration),
}

fn failed(error: impl std::fmt::Display) -> CallError {
    CallError::Failed(error.to_string())
}

/// Calls other members on connections that are closed when it is dropped.
pub struct SurvivorClient {
    join: JoinClient,
    identity: Identity,
    /// The members that have moved, by name. Without a quorum their records stay outdated.
    moved: BTreeMap<String, String>,
}

impl SurvivorClient {
    /// Uses the longest timeouts, so that a slow host is not mistaken for a lost one.
    pub fn new(store: &ClusterStore) -> SurvivorClient {
        let moved = store.nodes().into_iter().filter_map(|(id, node)| {
            let address = store.shared.links.locations.address(id, &node);
            (address != node.address).then_some((node.name, address))
        });
        SurvivorClient {
            moved: moved.collect(),
            join: JoinClient {
                channels: Arc::default(),
                times: Preset::Wan.times(),
                ..store.shared.join_client.clone()
            },
            identity: store.identity().clone(),
        }
    }

    /// Whether member `to` may still have its Raft store and is running. Works with every version.
    pub async fn answers(&self, to: &MemberName, address: &str) -> bool {
        match self
            .join
            .probe(to.as_str(), self.address(to, address))
            .await
        {
            Ok(reply) => reply.cluster_id == self.identity.cluster_id,
            Err(JoinError::Unreachable | JoinError::TimedOut | JoinError::OtherMember(_)) => false,
            Err(_) => true,
        }
    }

    /// What member `to` knows.
    ///
    /// # Errors
    /// [`CallError`].
    pub async fn inspect(
        &self,
        to: &MemberName,
        address: &str,
        lost: &BTreeSet<MemberName>,
    ) -> Result<Survivor, CallError> {
        let message = v1::InspectSurvivorRequest {
            header: Some(self.header(to)),
            lost: lost.iter().map(ToString::to_string).collect(),
        };
        let send = |mut client: Client, request: Request<v1::InspectSurvivorRequest>| async move {
            client.inspect_survivor(request).await
        };
        let address = self.address(to, address);
        let recipient = (self.client(address)?, address);
        let answer = self.call("InspectSurvivor", to, recipient, message, send);
        let reply = within(INSPECT_TIMEOUT, answer).await?;
        codec::from_json(&reply.survivor).map_err(failed)
    }

    /// Returns once member `to` has stored the plan durably. Idempotent.
    ///
    /// # Errors
    /// [`CallError`].
    pub async fn install(
        &self,
        to: &MemberName,
        address: &str,
        plan: &RecoveryPlan,
    ) -> Result<(), CallError> {
        let message = v1::InstallPlanRequest {
            header: Some(self.header(to)),
            plan: codec::to_json(plan).map_err(failed)?,
        };
        let send = |mut client: Client, request: Request<v1::InstallPlanRequest>| async move {
            client.install_plan(request).await
        };
        let address = self.address(to, address);
        let recipient = (self.client(address)?, address);
        let answer = self.call("InstallPlan", to, recipient, message, send);
        within(INSTALL_TIMEOUT, answer).await?;
        Ok(())
    }

    /// The generation that has excluded this member, if member `to` belongs to one.
    ///
    /// # Errors
    /// [`CallError`].
    pub async fn superseded_by(
        &self,
        to: &MemberName,
        address: &str,
    ) -> Result<Option<RaftGeneration>, CallError> {
        let message = v1::CheckGenerationRequest {
            header: Some(self.header(to)),
            generation: self.identity.generation,
            node_id: self.identity.node_id,
        };
        let send = |mut client: Client, request: Request<v1::CheckGenerationRequest>| async move {
            client.check_generation(request).await
        };
        let address = self.address(to, address);
        let recipient = (self.client(address)?, address);
        let answer = self.call("CheckGeneration", to, recipient, message, send);
        let reply = within(CHECK_TIMEOUT, answer).await?;
        Ok(reply.superseded_by.map(RaftGeneration))
    }

    fn address<'a>(&'a self, to: &MemberName, recorded: &'a str) -> &'a str {
        self.moved.get(to.as_str()).map_or(recorded, String::as_str)
    }

    fn header(&self, to: &MemberName) -> v1::SurvivorHeader {
        v1::SurvivorHeader {
            cluster_id: self.identity.cluster_id.clone(),
            from: self.join.own.clone(),
            to: to.to_string(),
        }
    }

    async fn call<M, T, F>(
        &self,
        method: &str,
        to: &MemberName,
        recipient: (Client, &str),
        message: M,
        send: impl FnMut(Client, Request<M>) -> F,
    ) -> Result<tonic::Response<T>, tonic::Status>
    where
        M: Content + Clone,
        F: Future<Output = Result<tonic::Response<T>, tonic::Status>>,
    {
        let call = Call {
            cluster_id: &self.identity.cluster_id,
            generation: 0,
            from: &self.join.own,
            to: to.as_str(),
            method,
        };
        let secret = &self.join.secret;
        let reply = Box::pin(handshake::call(secret, recipient, call, message, send)).await;
        reply.inspect_err(|status| self.join.note_refusal(status))
    }

    fn client(&self, address: &str) -> Result<Client, CallError> {
        let join = &self.join;
        let channel = join.channels.to(address, join.tls.as_ref(), &join.times);
        let client = SurvivorsClient::new(channel.map_err(failed)?);
        Ok(client.max_decoding_message_size(MAX_MESSAGE_BYTES))
    }
}

async fn within<T>(
    limit: Duration,
    call: impl Future<Output = Result<tonic::Response<T>, tonic::Status>>,
) -> Result<T, CallError> {
    match tokio::time::timeout(limit, call).await {
        Ok(Ok(reply)) => Ok(reply.into_inner()),
        Ok(Err(status)) => Err(failed(status.message())),
        Err(_elapsed) => Err(CallError::TimedOut(limit)),
    }
}
