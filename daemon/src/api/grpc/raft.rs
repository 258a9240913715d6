//! The gRPC service that carries Raft messages between members.

use cluster_core::model::MemberName;
use cluster_proto::v1;
use cluster_proto::v1::raft_server::{Raft, RaftServer};
use tokio::sync::mpsc;
use tokio::time::Instant;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};

use crate::raft::membership::{IdentityOffer, JoinHandler, Joiner};
use crate::raft::transport::append_stream::NO_REPLY;
use crate::raft::transport::handshake::PROOF_KEY;
use crate::raft::transport::inbox::{Inbox, Incoming, Refusal};
use crate::raft::transport::network::Method;
use crate::raft::types::Identity;

/// Maximum number of messages in flight on one stream. Generous: a leader sends two at a time.
const STREAM_DEPTH: usize = 64;

type ReplySender = mpsc::Sender<Result<v1::AppendStreamReply, Status>>;

/// Creates the service for `inbox`. It must be served even before the Raft group has formed.
pub fn service(inbox: Inbox) -> RaftServer<RaftService> {
    RaftServer::new(RaftService { inbox })
}

/// The gRPC Raft service.
#[derive(Clone)]
pub struct RaftService {
    inbox: Inbox,
}

fn refusal_status(refusal: Refusal) -> Status {
    let text = refusal.to_string();
    match refusal {
        Refusal::Unauthenticated => Status::unauthenticated(text),
        Refusal::WrongRecipient(_) => Status::failed_precondition(text),
        Refusal::Unavailable(_) | Refusal::Failed(_) => Status::aborted(text),
        Refusal::Undecodable(_) => Status::unimplemented(text),
    }
}

fn proof<T>(request: &Request<T>) -> Result<String, Status> {
    let proof = request
        .metadata()
        .get(PROOF_KEY)
        .and_then(|proof| proof.to_str().ok());
    proof
        .map(str::to_owned)
        .ok_or_else(|| refusal_status(Refusal::Unauthenticated))
}

impl RaftService {
    async fn handle_unary(
        &self,
        method: Method,
        request: Request<v1::RaftRequest>,
    ) -> Result<Response<v1::RaftReply>, Status> {
        let proof = proof(&request)?;
        let reply = self
            .handle_message(method, request.into_inner(), proof)
            .await?;
        Ok(Response::new(reply))
    }

    async fn handle_message(
        &self,
        method: Method,
        message: v1::RaftRequest,
        proof: String,
    ) -> Result<v1::RaftReply, Status> {
        let incoming = Incoming {
            method,
            cluster_id: message.cluster_id,
            generation: message.generation,
            from: message.from,
            to: message.to,
            mark: message.mark.unwrap_or_default().into(),
            seen: message.seen.unwrap_or_default().into(),
            payload: message.payload,
            proof,
        };
        let outgoing = self.inbox.handle(incoming).await.map_err(refusal_status)?;
        Ok(v1::RaftReply {
            from: outgoing.from,
            mark: Some(outgoing.mark.into()),
            seen: Some(outgoing.seen.into()),
            payload: outgoing.payload,
        })
    }

    /// Handles the messages of a stream concurrently, until it ends or a message is rejected.
    async fn handle_stream(
        self,
        mut messages: Streaming<v1::AppendStreamRequest>,
        proof: String,
        replies: ReplySender,
    ) {
        while let Ok(Some(message)) = messages.message().await {
            // Applies backpressure if the caller does not read its replies.
            let Ok(permit) = replies.clone().reserve_owned().await else {
                return;
            };
            let (service, proof) = (self.clone(), proof.clone());
            tokio::spawn(async move {
                let request = message.request.unwrap_or_default();
                let result = service
                    .handle_message(Method::AppendStream, request, proof)
                    .await;
                if message.number == NO_REPLY && result.is_ok() {
                    return;
                }
                permit.send(result.map(|reply| v1::AppendStreamReply {
                    number: message.number,
                    reply: Some(reply),
                }));
            });
        }
    }

    fn join_handler(&self) -> Result<JoinHandler, Status> {
        self.inbox
            .join_handler()
            .ok_or_else(|| Status::aborted("this member is starting"))
    }
}

#[tonic::async_trait]
impl Raft for RaftService {
    async fn append_entries(
        &self,
        request: Request<v1::RaftRequest>,
    ) -> Result<Response<v1::RaftReply>, Status> {
        self.handle_unary(Method::AppendEntries, request).await
    }

    type AppendStreamStream = ReceiverStream<Result<v1::AppendStreamReply, Status>>;

    async fn append_stream(
        &self,
        request: Request<Streaming<v1::AppendStreamRequest>>,
    ) -> Result<Response<Self::AppendStreamStream>, Status> {
        let proof = proof(&request)?;
        let (sender, receiver) = mpsc::channel(STREAM_DEPTH);
        let service = self.clone();
        tokio::spawn(service.handle_stream(request.into_inner(), proof, sender));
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

    async fn probe(
        &self,
        request: Request<v1::ProbeRequest>,
    ) -> Result<Response<v1::ProbeReply>, Status> {
        let proof = proof(&request)?;
        let v1::ProbeRequest { from, to } = request.into_inner();
        let reply = self
            .join_handler()?
            .handle_probe(&from, &to, &proof)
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
        }))
    }

    async fn adopt(
        &self,
        request: Request<v1::AdoptRequest>,
    ) -> Result<Response<v1::AdoptReply>, Status> {
        let proof = proof(&request)?;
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
        self.join_handler()?
            .handle_adopt(offer, &message.to, &proof)
            .await
            .map_err(refusal_status)?;
        Ok(Response::new(v1::AdoptReply {}))
    }

    async fn join(
        &self,
        request: Request<v1::JoinRequest>,
    ) -> Result<Response<v1::JoinReply>, Status> {
        let proof = proof(&request)?;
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
        let waiting_for = self
            .join_handler()?
            .handle_join(joiner, &message.to, &proof)
            .map_err(refusal_status)?;
        Ok(Response::new(v1::JoinReply { waiting_for }))
    }
}
