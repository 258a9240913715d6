//! The gRPC services of a quorum recovery: one for operators and one for other members.

use std::collections::BTreeSet;
use std::sync::Arc;

use cluster_core::features::quorum_recovery::plan::{RecoveryPlan, RecoveryRequest};
use cluster_core::features::quorum_recovery::state::RaftGeneration;
use cluster_core::{MemberName, NodeId};
use cluster_host::clock::now_unix_ms;
use cluster_proto::v1;
use cluster_proto::v1::quorum_recovery_server::{QuorumRecovery, QuorumRecoveryServer};
use cluster_proto::v1::survivors_server::{Survivors, SurvivorsServer};
use tonic::service::RoutesBuilder;
use tonic::service::interceptor::InterceptedService;
use tonic::{Request, Response, Status};

use super::ops::{Recoverer, Recovery, RecoveryError};
use super::raft::MAX_MESSAGE_BYTES;
use super::survey;
use crate::api::access::attributed;
use crate::peer::handshake::{self, Content, Precheck};
use crate::raft::storage::codec;
use crate::sys::secret::{Call, ClusterSecret};

/// The longest accepted description of the requester, in bytes.
const MAX_BY_BYTES: usize = 1024;

/// Serves `QuorumRecovery` and `Survivors`.
#[derive(Clone)]
pub struct RecoveryService {
    /// This member's part in a recovery.
    pub recoverer: Arc<Recoverer>,
    /// Authenticates other members.
    pub secret: ClusterSecret,
}

impl RecoveryService {
    /// Adds both services.
    pub fn add_to(self, routes: &mut RoutesBuilder) {
        routes.add_service(QuorumRecoveryServer::new(self.clone()));
        let precheck = Precheck(self.secret.clone());
        let survivors = SurvivorsServer::new(self).max_decoding_message_size(MAX_MESSAGE_BYTES);
        routes.add_service(InterceptedService::new(survivors, precheck));
    }

    /// Returns the caller's name after checking that it knows the secret, belongs to any generation
    /// of this cluster, and addressed this member. A removed member may only ask whether it has
    /// been excluded.
    fn authenticate<T: Content>(
        &self,
        request: &Request<T>,
        header: Option<&v1::SurvivorHeader>,
        method: &str,
    ) -> Result<MemberName, Status> {
        let header = header.ok_or_else(|| Status::invalid_argument("the header is missing"))?;
        let call = Call {
            cluster_id: &header.cluster_id,
            generation: 0,
            from: &header.from,
            to: &header.to,
            method,
        };
        let node = handshake::verify(&self.secret, request, &call)?;
        let me = &self.recoverer.me;
        let cluster = &self.recoverer.store()?.identity().cluster_id;
        if header.to != me.as_str() || header.cluster_id != *cluster {
            return Err(Status::failed_precondition(format!(
                "this is member {me} of cluster {cluster}"
            )));
        }
        let from = member_name(&header.from)?;
        let applied = self.recoverer.store()?.state();
        // This member may have missed the entry that added a removed name again.
        let is_newer = node.is_some_and(|node| node.0 > applied.index);
        if method != "CheckGeneration" && !is_newer && applied.state.has_removed(&from, node) {
            return Err(Status::failed_precondition(format!(
                "{from} has been removed from this cluster"
            )));
        }
        Ok(from)
    }
}

fn member_name(text: &str) -> Result<MemberName, Status> {
    text.parse::<MemberName>()
        .map_err(|error| Status::invalid_argument(error.to_string()))
}

fn member_names(texts: &[String]) -> Result<BTreeSet<MemberName>, Status> {
    texts.iter().map(|text| member_name(text)).collect()
}

fn internal(error: impl std::fmt::Display) -> Status {
    Status::internal(error.to_string())
}

#[tonic::async_trait]
impl QuorumRecovery for RecoveryService {
    async fn recover_quorum(
        &self,
        request: Request<v1::RecoverQuorumRequest>,
    ) -> Result<Response<v1::RecoverQuorumReply>, Status> {
        let message = attributed(request, |message| &mut message.by);
        let (dry_run, accepts_loss) = (message.dry_run, message.accept_wal_loss);
        if message.lost.is_empty() || !(message.are_fenced || dry_run) {
            return Err(Status::invalid_argument(
                "name each lost member and attest that its host is fenced",
            ));
        }
        if message.by.len() > MAX_BY_BYTES {
            return Err(Status::invalid_argument("the reason is too long"));
        }
        let request = RecoveryRequest {
            lost: member_names(&message.lost)?,
            accept_archive_loss: message.accept_archive_loss || accepts_loss,
            by: survey::with_consent(message.by, accepts_loss),
            unix_ms: now_unix_ms(),
            random: rand::random(),
        };
        let recoverer = Arc::clone(&self.recoverer);
        // A client that disconnects must not cancel the installation.
        let task = tokio::spawn(async move {
            Box::pin(recoverer.recover(request, accepts_loss, dry_run)).await
        });
        match task.await.map_err(internal)? {
            Ok(recovery) => Ok(Response::new(reply(&recovery))),
            Err(RecoveryError::NotStarted(error)) => Err(error.into()),
            Err(error @ RecoveryError::Interrupted { .. }) => {
                Err(Status::aborted(error.to_string()))
            }
        }
    }
}

fn reply(recovery: &Recovery) -> v1::RecoverQuorumReply {
    let Recovery {
        plan,
        reports,
        survey,
    } = recovery;
    let record = &plan.record;
    let survivors = reports
        .iter()
        .filter(|(name, _)| plan.replaces.contains_key(*name))
        .map(|(name, report)| v1::SurvivingMember {
            name: name.to_string(),
            log_index: report.last_entry.1,
            has_data: report.data.is_some(),
            timeline: report.position.map(|end| end.timeline.0),
            lsn: report.position.map(|end| end.lsn.0),
        });
    let identity = plan.state.identity.as_ref();
    v1::RecoverQuorumReply {
        is_resumed: plan.is_resumed(reports),
        generation: identity.map_or(0, |identity| identity.generation.0),
        lost: record.lost.iter().map(ToString::to_string).collect(),
        survivors: survivors.collect(),
        source: plan.source.to_string(),
        is_lossless: record.is_lossless,
        archived_lsn: record.archived.map(|end| end.lsn.0),
        blocks_writes: plan.blocks_writes(),
        warnings: plan.warnings.clone(),
        survey: survey::encode(survey),
    }
}

#[tonic::async_trait]
impl Survivors for RecoveryService {
    async fn inspect_survivor(
        &self,
        request: Request<v1::InspectSurvivorRequest>,
    ) -> Result<Response<v1::InspectSurvivorReply>, Status> {
        let header = request.get_ref().header.as_ref();
        self.authenticate(&request, header, "InspectSurvivor")?;
        let lost = member_names(&request.get_ref().lost)?;
        let report = Box::pin(self.recoverer.inspect(&lost)).await?;
        let survivor = codec::to_json(&report).map_err(internal)?;
        Ok(Response::new(v1::InspectSurvivorReply { survivor }))
    }

    async fn install_plan(
        &self,
        request: Request<v1::InstallPlanRequest>,
    ) -> Result<Response<v1::InstallPlanReply>, Status> {
        self.authenticate(&request, request.get_ref().header.as_ref(), "InstallPlan")?;
        let plan: RecoveryPlan = codec::from_json(&request.get_ref().plan)
            .map_err(|error| Status::invalid_argument(error.to_string()))?;
        let recoverer = Arc::clone(&self.recoverer);
        let task = tokio::spawn(async move { Box::pin(recoverer.install(&plan)).await });
        task.await.map_err(internal)??;
        Ok(Response::new(v1::InstallPlanReply {}))
    }

    async fn check_generation(
        &self,
        request: Request<v1::CheckGenerationRequest>,
    ) -> Result<Response<v1::CheckGenerationReply>, Status> {
        let message = request.get_ref();
        let from = self.authenticate(&request, message.header.as_ref(), "CheckGeneration")?;
        let store = self.recoverer.store()?;
        let (node, generation) = (NodeId(message.node_id), RaftGeneration(message.generation));
        let is_superseded = store.state().state.supersedes(&from, node, generation);
        Ok(Response::new(v1::CheckGenerationReply {
            superseded_by: is_superseded.then_some(store.identity().generation),
        }))
    }
}
