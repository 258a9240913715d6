//! The gRPC service between members: authenticates the caller and delegates to the backend.

use std::sync::Arc;

use cluster_core::base::wal::tail::WalTail;
use cluster_core::{Lsn, MemberName, TimelineId};
use cluster_proto::v1;
use tonic::{Request, Response, Status};

use super::grpc_errors::invalid;
use super::handle::ClusterHandle;
use crate::features::endpoint::grpc::poolers::PoolerService;
use crate::features::endpoint::pgbouncer::Poller;
use crate::peer::handshake::{self, Content};
use crate::peer::messages::{PeerBackend, ProposeError};
use crate::peer::wire;
use crate::sys::secret::{Call, ClusterSecret};

/// The gRPC peer service.
pub struct PeerService {
    cluster: ClusterHandle,
    secret: ClusterSecret,
    backend: Arc<dyn PeerBackend>,
    poolers: PoolerService,
}

impl PeerService {
    /// Creates the service. Only callers that know `secret` reach `backend`.
    pub fn new(
        cluster: ClusterHandle,
        secret: ClusterSecret,
        backend: Arc<dyn PeerBackend>,
        poolers: PoolerService,
    ) -> PeerService {
        PeerService {
            cluster,
            secret,
            backend,
            poolers,
        }
    }

    /// Returns the caller's name after checking that it knows the secret, belongs to the same
    /// cluster and generation, and addressed this member.
    fn authenticate<T: Content>(
        &self,
        request: &Request<T>,
        header: Option<&v1::PeerHeader>,
        method: &str,
    ) -> Result<MemberName, Status> {
        let header =
            header.ok_or_else(|| Status::invalid_argument("the peer header is missing"))?;
        let call = Call {
            cluster_id: &header.cluster_id,
            generation: header.generation,
            from: &header.from,
            to: &header.to,
            method,
        };
        let node = handshake::verify(&self.secret, request, &call)?;
        let local_status = self.cluster.local_status();
        let Some(identity) = &local_status.state.identity else {
            return Err(Status::failed_precondition(
                "this member's cluster has not formed yet",
            ));
        };
        if identity.id.0 != header.cluster_id || identity.generation.0 != header.generation {
            return Err(Status::failed_precondition(format!(
                "this member belongs to cluster {} generation {}, the caller to {} generation {}",
                identity.id, identity.generation, header.cluster_id, header.generation
            )));
        }
        if local_status.me.as_str() != header.to {
            return Err(Status::failed_precondition(format!(
                "this is member {}, but the request is addressed to {}",
                local_status.me, header.to
            )));
        }
        let from = wire::member_name("from", &header.from).map_err(invalid)?;
        let state = &local_status.state;
        if !state.members.contains_key(&from) || state.has_removed(&from, node) {
            return Err(Status::failed_precondition(format!(
                "`{from}` is not a member of this cluster"
            )));
        }
        Ok(from)
    }
}

#[tonic::async_trait]
impl v1::peer_server::Peer for PeerService {
    async fn report(
        &self,
        request: Request<v1::ReportRequest>,
    ) -> Result<Response<v1::ReportReply>, Status> {
        let from = self.authenticate(&request, request.get_ref().header.as_ref(), "Peer/Report")?;
        let report = wire::decode_report(request.get_ref().report.as_ref()).map_err(invalid)?;
        if report.member != from {
            return Err(Status::invalid_argument(format!(
                "{from} sent a report for member {}",
                report.member
            )));
        }
        let answer = match self.backend.report(report).await {
            Ok(view) => v1::report_reply::Answer::View(wire::encode_view(&view)),
            Err(not_leader) => {
                v1::report_reply::Answer::NotLeader(wire::encode_not_leader(&not_leader))
            }
        };
        Ok(Response::new(v1::ReportReply {
            answer: Some(answer),
        }))
    }

    async fn propose(
        &self,
        request: Request<v1::ProposeRequest>,
    ) -> Result<Response<v1::ProposeReply>, Status> {
        let from =
            self.authenticate(&request, request.get_ref().header.as_ref(), "Peer/Propose")?;
        let v1::ProposeRequest {
            version, command, ..
        } = request.into_inner();
        let command = wire::decode_command(version, &command).map_err(invalid)?;
        let answer = match self.backend.propose(from, command).await {
            Ok(()) => v1::propose_reply::Answer::Applied(v1::Done {}),
            Err(ProposeError::Rejected(reason)) => {
                v1::propose_reply::Answer::Rejected(reason.to_string())
            }
            Err(ProposeError::NoLeader(reason)) => {
                v1::propose_reply::Answer::NotLeader(v1::NotLeader {
                    leader: String::new(),
                    why: reason,
                })
            }
            Err(ProposeError::Unknown) => v1::propose_reply::Answer::Unknown(v1::Done {}),
        };
        Ok(Response::new(v1::ProposeReply {
            answer: Some(answer),
        }))
    }

    async fn renew(
        &self,
        request: Request<v1::RenewRequest>,
    ) -> Result<Response<v1::RenewReply>, Status> {
        let from = self.authenticate(&request, request.get_ref().header.as_ref(), "Peer/Renew")?;
        let renewal = wire::decode_renewal(from, request.get_ref());
        let attempt = renewal.attempt.clone();
        let answer = self.backend.renew(renewal).await;
        Ok(Response::new(wire::encode_renewal(attempt, &answer)))
    }

    async fn compare_files(
        &self,
        request: Request<v1::CompareFilesRequest>,
    ) -> Result<Response<v1::CompareFilesReply>, Status> {
        let header = request.get_ref().header.as_ref();
        self.authenticate(&request, header, "Peer/CompareFiles")?;
        let answer = self.backend.compare_files(request.into_inner().request);
        let answer = answer.await.map_err(Status::failed_precondition)?;
        Ok(Response::new(v1::CompareFilesReply { answer }))
    }

    async fn poll_primary(
        &self,
        request: Request<v1::PeerPollRequest>,
    ) -> Result<Response<v1::PoolerInstruction>, Status> {
        let from = self.authenticate(
            &request,
            request.get_ref().header.as_ref(),
            "Peer/PollPrimary",
        )?;
        let poll = request.into_inner().poll.unwrap_or_default();
        Ok(self
            .poolers
            .poll(Poller::Member(from, poll.pooler.clone()), poll)
            .await)
    }

    async fn read_wal(
        &self,
        request: Request<v1::ReadWalRequest>,
    ) -> Result<Response<v1::ReadWalReply>, Status> {
        let body = request.get_ref();
        let from = self.authenticate(&request, body.header.as_ref(), "Peer/ReadWal")?;
        let tail = WalTail {
            timeline: TimelineId(body.timeline),
            from: Lsn(body.from),
            until: Lsn(body.until),
        };
        let data = self
            .backend
            .read_wal(from, tail)
            .await
            .map_err(Status::failed_precondition)?;
        Ok(Response::new(v1::ReadWalReply { data }))
    }

    async fn read_upgrade_package(
        &self,
        request: Request<v1::ReadUpgradePackageRequest>,
    ) -> Result<Response<v1::ReadUpgradePackageReply>, Status> {
        let body = request.get_ref();
        let from = self.authenticate(&request, body.header.as_ref(), "Peer/ReadUpgradePackage")?;
        let data = self.backend.read_upgrade_package(from, body.offset).await;
        let data = data.map_err(Status::failed_precondition)?;
        Ok(Response::new(v1::ReadUpgradePackageReply { data }))
    }

    async fn try_parameters(
        &self,
        request: Request<v1::TryParametersRequest>,
    ) -> Result<Response<v1::TryParametersReply>, Status> {
        let header = request.get_ref().header.as_ref();
        self.authenticate(&request, header, "Peer/TryParameters")?;
        let v1::TryParametersRequest {
            version, settings, ..
        } = request.into_inner();
        let settings = wire::decode_for_validation(version, &settings).map_err(invalid)?;
        let problems = self.backend.try_parameters(settings).await;
        Ok(Response::new(v1::TryParametersReply { problems }))
    }
}
