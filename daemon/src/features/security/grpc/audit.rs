//! The gRPC service that lists, exports and verifies the audit log.

use std::pin::Pin;
use std::sync::Arc;

use cluster_core::features::security::state::audit::check::{AuditRange, AuditTrailer};
use cluster_core::features::security::state::audit::{AuditChain, AuditEntry};
use cluster_proto::v1;
use cluster_proto::v1::audit_server::Audit;
use futures_util::{Stream, StreamExt as _, stream};
use tonic::{Request, Response, Status};

use crate::api::grpc::ApiState;
use crate::features::security::audit::{Filter, retained, segments};

/// An encoded entry has at most 4.5 kB, so a message stays below 1 MB.
const MAX_ENTRIES: usize = 200;

type ExportReply = Result<v1::ExportAuditReply, Status>;

fn unreadable(error: impl std::fmt::Display) -> Status {
    Status::unavailable(format!("could not access the audit log: {error}"))
}

fn encode(entries: &[AuditEntry]) -> Result<Vec<String>, Status> {
    let lines = entries.iter().map(serde_json::to_string);
    lines.collect::<Result<_, _>>().map_err(unreadable)
}

fn export_replies(entries: Result<Vec<AuditEntry>, Status>) -> Vec<ExportReply> {
    let reply = |chunk: &[AuditEntry]| -> ExportReply {
        Ok(v1::ExportAuditReply {
            trailer: String::new(),
            entries: encode(chunk)?,
        })
    };
    match entries {
        Ok(entries) => entries.chunks(MAX_ENTRIES).map(reply).collect(),
        Err(status) => vec![Err(status)],
    }
}

#[tonic::async_trait]
impl Audit for ApiState {
    async fn list_audit(
        &self,
        request: Request<v1::ListAuditRequest>,
    ) -> Result<Response<v1::ListAuditReply>, Status> {
        let params = request.into_inner();
        let filter = Filter {
            chain: if params.refusals {
                AuditChain::Refusals
            } else {
                AuditChain::Changes
            },
            before: match params.before {
                0 => u64::MAX,
                before => before,
            },
            limit: match params.limit {
                0 => MAX_ENTRIES,
                limit => MAX_ENTRIES.min(limit as usize),
            },
            since_unix_ms: params.since_unix_ms,
            actor: params.actor,
        };
        self.audit.await_replication().await;
        let state = Arc::clone(&self.cluster.local_status().state);
        let page = self.audit.list(&state, &filter).await.map_err(unreadable)?;
        Ok(Response::new(v1::ListAuditReply {
            entries: encode(&page.entries)?,
            next_before: page.next_before.unwrap_or(0),
            missing: page.missing,
            waiting: self.audit.waiting(),
        }))
    }

    type ExportAuditStream = Pin<Box<dyn Stream<Item = ExportReply> + Send>>;

    async fn export_audit(
        &self,
        _request: Request<v1::ExportAuditRequest>,
    ) -> Result<Response<Self::ExportAuditStream>, Status> {
        self.audit.await_replication().await;
        let state = Arc::clone(&self.cluster.local_status().state);
        let mut ranges = Vec::new();
        let mut parts: Vec<(AuditRange, u64)> = Vec::new();
        for chain in AuditChain::ALL {
            if let Some(range) = retained(&state, chain) {
                parts.extend(segments(&range).map(|segment| (range.clone(), segment)));
                ranges.push(range);
            }
        }
        let first: ExportReply = Ok(v1::ExportAuditReply {
            trailer: serde_json::to_string(&AuditTrailer { ranges }).map_err(unreadable)?,
            entries: Vec::new(),
        });
        let log = self.audit.clone();
        let read = stream::iter(parts).then(move |(range, segment)| {
            let (log, state) = (log.clone(), Arc::clone(&state));
            async move {
                let entries = log.read_segment(&state, &range, segment).await;
                let entries = entries.map(|entries| entries.into_values().collect::<Vec<_>>());
                stream::iter(export_replies(entries.map_err(unreadable)))
            }
        });
        let replies = stream::iter([first]).chain(read.flatten());
        Ok(Response::new(Box::pin(replies)))
    }

    async fn verify_audit(
        &self,
        _request: Request<v1::VerifyAuditRequest>,
    ) -> Result<Response<v1::VerifyAuditReply>, Status> {
        self.audit.await_replication().await;
        let status = self.cluster.local_status();
        let found = self.audit.verify(&status.state).await.map_err(unreadable)?;
        Ok(Response::new(v1::VerifyAuditReply {
            member: status.me.to_string(),
            problems: found.problems,
            gaps: found.gaps,
            waiting: self.audit.waiting(),
        }))
    }
}
