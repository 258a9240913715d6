//! The gRPC service for the log and the sessions of this member's PostgreSQL.

use cluster_core::base::text::shortened;
use cluster_postgres::BusySession;
use cluster_proto::v1;
use tonic::{Request, Response, Status};

use crate::api::grpc::ApiState;

/// The most sessions in a reply. With their shortened statements, they fit in one gRPC message.
const MAX_SESSIONS: u32 = 200;

#[tonic::async_trait]
impl v1::diagnostics_server::Diagnostics for ApiState {
    async fn get_server_log(
        &self,
        request: Request<v1::GetServerLogRequest>,
    ) -> Result<Response<v1::GetServerLogReply>, Status> {
        let count = request.into_inner().lines as usize;
        let tail = self.local.server_log().await?;
        let newest = tail.text.lines().rev().take(count);
        let mut lines: Vec<String> = newest.map(str::to_owned).collect();
        lines.reverse();
        let is_cut = tail.is_cut && lines.len() < count;
        Ok(Response::new(v1::GetServerLogReply { lines, is_cut }))
    }

    async fn list_sessions(
        &self,
        request: Request<v1::ListSessionsRequest>,
    ) -> Result<Response<v1::ListSessionsReply>, Status> {
        sessions(self, request.into_inner().limit, false).await
    }

    async fn list_statements(
        &self,
        request: Request<v1::ListSessionsRequest>,
    ) -> Result<Response<v1::ListSessionsReply>, Status> {
        sessions(self, request.into_inner().limit, true).await
    }
}

async fn sessions(
    api: &ApiState,
    limit: u32,
    with_statements: bool,
) -> Result<Response<v1::ListSessionsReply>, Status> {
    let busy = api.local.busy_sessions(limit.min(MAX_SESSIONS)).await?;
    let convert = |it: BusySession| v1::ServerSession {
        pid: it.pid,
        user: it.user,
        database: it.database,
        application: it.application,
        client: it.client,
        state: it.state,
        wait_event: it.wait_event,
        blocked_by: it.blocked_by,
        transaction_ms: it.transaction_ms,
        state_ms: it.state_ms,
        command: it.command.to_owned(),
        statement: with_statements.then(|| shortened(&it.statement)),
    };
    Ok(Response::new(v1::ListSessionsReply {
        sessions: busy.sessions.into_iter().map(convert).collect(),
        total: busy.total,
    }))
}
