//! The gRPC service that carries Raft messages between members.

use std::time::Duration;

use cluster_core::MemberName;
use cluster_proto::v1;
use cluster_proto::v1::raft_server::{Raft, RaftServer};
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout};
use tokio_stream::wrappers::ReceiverStream;
use tonic::service::interceptor::InterceptedService;
use tonic::{Request, Response, Status, Streaming};

use crate::peer::handshake::{self, Content, Credential, Precheck};
use crate::raft::membership::{IdentityOffer, JoinHandler, Joiner};
use crate::raft::results::Refusal;
use crate::raft::transport::append_stream::NO_REPLY;
use crate::raft::transport::inbox::Inbox;
use crate::raft::transport::locator;
use crate::raft::transport::method::Method;
use crate::raft::types::Identity;
use crate::sys::secret::Call;

/// Maximum number of messages in flight on one stream. Generous: a leader sends two at a time.
const STREAM_DEPTH: usize = 64;

/// A member sends its first message at once.
const FIRST_MESSAGE_TIMEOUT: Duration = Duration::from_secs(5);

type ReplySender = mpsc::Sender<Result<v1::AppendStreamReply, Status>>;

/// Creates the service for `inbox`. It must be served even before the Raft group has formed.
pub fn service(inbox: Inbox) -> InterceptedService<RaftServer<RaftService>, Precheck> {
    let precheck = Precheck(inbox.secret().clone());
    RaftServer::with_interceptor(RaftService { inbox }, precheck)
}

/// The gRPC Raft service.
#[derive(Clone)]
pub struct RaftService {
    inbox: Inbox,
}

fn refusal_status(refusal: Refusal) -> Status {
    let text = refusal.to_string();
    match refusal {
        Refusal::WrongRecipient(_) => Status::failed_precondition(text),
        Refusal::Unavailable(_) | Refusal::Failed(_) => Status::aborted(text),
        Refusal::Undecodable(_) => Status::unimplemented(text),
    }
}

impl RaftService {
    async fn handle_unary(
        &self,
        method: Method,
        request: Request<v1::RaftRequest>,
    ) -> Result<Response<v1::RaftReply>, Status> {
        let credential = Credential::accept(self.inbox.secret(), request.metadata())?;
        let reply = self
            .handle_message(method, request.into_inner(), &credential)
            .await?;
        Ok(Response::new(reply))
    }

    async fn handle_message(
        &self,
        method: Method,
        message: v1::RaftRequest,
        credential: &Credential,
    ) -> Result<v1::RaftReply, Status> {
        let (from, to) = (message.from.to_string(), message.to.to_string());
        let call = Call {
            cluster_id: &message.cluster_id,
            generation: message.generation,
            from: &from,
            to: &to,
            method: method.name(),
        };
        if method == Method::AppendStream {
            credential.verify(&call, &())?;
        } else {
            credential.verify(&call, &message)?;
        }
        let reply = self.inbox.handle(method, message).await;
        reply.map_err(refusal_status)
    }

    /// Handles the messages of a stream concurrently, until it ends or a message is rejected.
    async fn handle_stream(
        self,
        mut messages: Streaming<v1::AppendStreamRequest>,
        credential: Credential,
        replies: ReplySender,
    ) {
        let Ok(mut next) = timeout(FIRST_MESSAGE_TIMEOUT, messages.message()).await else {
            return;
        };
        while let Ok(Some(message)) = next {
            // Applies backpressure if the caller does not read its replies.
            let Ok(permit) = replies.clone().reserve_owned().await else {
                return;
            };
            let (service, credential) = (self.clone(), credential.clone());
            tokio::spawn(async move {
                let request = message.request.unwrap_or_default();
                let result = service
                    .handle_message(Method::AppendStream, request, &credential)
                    .await;
                if message.number == NO_REPLY && result.is_ok() {
                    return;
                }
                permit.send(result.map(|reply| v1::AppendStreamReply {
                    number: message.number,
                    reply: Some(reply),
                }));
            });
            next = messages.message().await;
        }
    }

    /// Authenticates a call that forms or joins the group. A host with an empty store has no node
    /// id, and may use the name of a removed member.
    fn join_handler<T: Content>(
        &self,
        request: &Request<T>,
        method: &str,
        from: &str,
        to: &str,
    ) -> Result<JoinHandler, Status> {
        let call = Call {
            cluster_id: "",
            generation: 0,
            from,
            to,
            method,
        };
        if let Some(node) = handshake::verify(self.inbox.secret(), request, &call)?
            && let Ok(name) = from.parse::<MemberName>()
            && self.inbox.has_removed(&name, node)
        {
            return Err(Status::failed_precondition(format!(
                "{name} has been removed from this cluster"
            )));
        }
        self.inbox
            .join_handler()
            .ok_or_else(|| Status::aborted("this member is starting"))
    }
}

#[tonic::async_trait]
impl Raft for RaftService {
    type AppendStreamStream = ReceiverStream<Result<v1::AppendStreamReply, Status>>;

    async fn append_stream(
        &self,
        request: Request<Streaming<v1::AppendStreamRequest>>,
    ) -> Result<Response<Self::AppendStreamStream>, Status> {
        let credential = Credential::accept(self.inbox.secret(), request.metadata())?;
        let (sender, receiver) = mpsc::channel(STREAM_DEPTH);
        let service = self.clone();
        tokio::spawn(service.handle_stream(request.into_inner(), credential, sender));
        Ok(Response::new(ReceiverStream::new(receiver)))
    }

    async fn vote(
        &self,
        request: Request<v1::RaftRequest>,
    ) -> Result<Response<v1::RaftReply>, Status> {
        self.handle_unary(Method::Vote, request).await
    }

    async fn install_snapshot(
        &self,
        request: Request<v1::RaftRequest>,
    ) -> Result<Response<v1::RaftReply>, Status> {
        self.handle_unary(Method::InstallSnapshot, request).await
    }

    async fn locate(
        &self,
        request: Request<v1::LocateRequest>,
    ) -> Result<Response<v1::LocateReply>, Status> {
        let message = request.get_ref();
        let call = Call {
            cluster_id: &message.cluster_id,
            generation: message.generation,
            from: &message.from.to_string(),
            to: &message.to.to_string(),
            method: locator::METHOD,
        };
        handshake::verify(self.inbox.secret(), &request, &call)?;
        let reply = self.inbox.locate(request.into_inner()).await;
        reply.map(Response::new).map_err(refusal_status)
    }

    async fn probe(
        &self,
        request: Request<v1::ProbeRequest>,
    ) -> Result<Response<v1::ProbeReply>, Status> {
        let v1::ProbeRequest { from, to } = request.get_ref();
        let reply = self
            .join_handler(&request, "Probe", from, to)?
            .handle_probe(to)
            .map_err(refusal_status)?;
        let identity = reply.identity.as_ref();
        Ok(Response::new(v1::ProbeReply {
            name: reply.name,
            cluster_id: identity
                .map(|identity| identity.cluster_id.clone())
                .unwrap_or_default(),
            generation: identity.map_or(0, |identity| identity.generation),
            node_id: identity.map_or(0, |identity| identity.node_id),
            store_is_empty: reply.store_is_empty,
            data_dir: reply.data_dir,
            system_identifier: reply.system_identifier,
            list_hash: reply.list_hash,
            boot_id: reply.boot_id,
            nonce: reply.nonce,
            feature_version: cluster_core::cluster::feature_version::FEATURE_VERSION,
        }))
    }

    async fn adopt(
        &self,
        request: Request<v1::AdoptRequest>,
    ) -> Result<Response<v1::AdoptReply>, Status> {
        let v1::AdoptRequest { from, to, .. } = request.get_ref();
        let handler = self.join_handler(&request, "Adopt", from, to)?;
        let message = request.into_inner();
        let offer = IdentityOffer {
            from: message.from,
            nonce: message.nonce,
            identity: Identity {
                cluster_id: message.cluster_id,
                generation: message.generation,
                node_id: message.node_id,
                founders: Vec::new(),
            },
            list_hash: Some(message.list_hash).filter(|hash| !hash.is_empty()),
        };
        handler
            .handle_adopt(offer, &message.to)
            .await
            .map_err(refusal_status)?;
        Ok(Response::new(v1::AdoptReply {}))
    }

    async fn join(
        &self,
        request: Request<v1::JoinRequest>,
    ) -> Result<Response<v1::JoinReply>, Status> {
        let v1::JoinRequest { from, to, .. } = request.get_ref();
        let handler = self.join_handler(&request, "Join", from, to)?;
        let message = request.into_inner();
        let name: MemberName = message
            .from
            .parse()
            .map_err(|error| Status::invalid_argument(format!("{error}")))?;
        let joiner = Joiner {
            name,
            address: message.address,
            kind: message.kind,
            last_request: Instant::now(),
        };
        let waiting_for = handler
            .handle_join(joiner, &message.to)
            .map_err(refusal_status)?;
        Ok(Response::new(v1::JoinReply { waiting_for }))
    }
}
