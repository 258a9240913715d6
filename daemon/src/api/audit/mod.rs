//! The middleware that records changes, sensitive reads and refusals in the audit log.

mod outcome;

use axum::body::Body;
use axum::extract::{Request, State};
use axum::http::StatusCode;
use axum::middleware::Next;
use axum::response::{IntoResponse as _, Response};
use cluster_core::features::security::state::audit::AuditRecord;
use http_body_util::BodyExt as _;

use super::access::{Caller, Kind, Refusal};
use super::gate;
use super::limits::RequestSummary;
use super::listener::Connection;
use crate::features::security::audit::{AuditLog, PendingRecord, new_record};
use outcome::StreamWatcher;
pub(crate) use outcome::with_outcome;

/// Reading the log page by page would otherwise extend it.
const UNRECORDED_READS: [&str; 2] = ["Audit/ListAudit", "Audit/VerifyAudit"];

/// Records a request before it runs, and its outcome afterwards.
pub(crate) async fn record(State(log): State<AuditLog>, request: Request, next: Next) -> Response {
    let Some(caller) = request.extensions().get::<Caller>() else {
        return next.run(request).await;
    };
    let is_allowed = gate::is_allowed(request.extensions());
    let is_recorded = match caller.kind {
        Kind::Change => true,
        Kind::SensitiveRead => !UNRECORDED_READS.contains(&caller.operation.as_str()),
        Kind::Probe | Kind::Read | Kind::Member | Kind::Unknown => false,
    };
    if is_allowed && !is_recorded {
        return next.run(request).await;
    }
    let record = AuditRecord {
        actor: caller.actor.clone(),
        source: source(request.extensions().get::<Connection>()),
        operation: caller.operation.clone(),
        status: "interrupted".to_owned(),
        ..new_record()
    };
    if !is_allowed {
        let response = next.run(request).await;
        if let Some(Refusal(cause)) = response.extensions().get::<Refusal>() {
            log.refuse(AuditRecord {
                status: cause.clone(),
                ..record
            });
        }
        return response;
    }
    // In its own task, the request reaches its outcome even if the client disconnects.
    let running = tokio::spawn(run_recorded(log, record, request, next));
    let response = running.await;
    response.unwrap_or_else(|_| StatusCode::INTERNAL_SERVER_ERROR.into_response())
}

fn source(connection: Option<&Connection>) -> String {
    match connection.map(|connection| (connection.address, connection.is_local_socket)) {
        Some((Some(address), _)) => address.ip().to_canonical().to_string(),
        Some((None, true)) => "admin.sock".to_owned(),
        Some((None, false)) | None => "unknown".to_owned(),
    }
}

async fn run_recorded(
    log: AuditLog,
    record: AuditRecord,
    request: Request,
    next: Next,
) -> Response {
    let path = request.uri().path().to_owned();
    let pending = log.begin(record);
    log.flush().await;
    let response = next.run(request).await;
    let response = conclude(pending, &path, response);
    log.flush().await;
    response
}

/// Ends the record, or leaves that to the body of a streamed response.
fn conclude(mut pending: PendingRecord, path: &str, response: Response) -> Response {
    let summary = response.extensions().get::<RequestSummary>();
    let summary = summary.cloned().unwrap_or_default();
    if summary.dry_run {
        pending.discard();
        return response;
    }
    pending.edit(|record| {
        record.claimed_actor = summary.claimed_actor;
        record.reason = summary.reason;
        record.details = summary.details;
    });
    let Some(stream) = outcome::stream_of(path, &response) else {
        outcome::finish(&mut pending, outcome::of_response(path, &response));
        return response;
    };
    pending.save();
    let mut watcher = StreamWatcher { pending, stream };
    response.map(|body| {
        Body::new(body.map_frame(move |frame| {
            watcher.observe(&frame);
            frame
        }))
    })
}

#[cfg(test)]
mod tests {
    use axum::body::Bytes;
    use axum::http::header;
    use cluster_core::features::security::state::audit::AuditOutcome;
    use cluster_proto::v1;
    use prost::Message as _;

    use super::*;

    /// The outcomes that are recorded if the client reads the whole body, or none of it.
    async fn outcomes(path: &str, response: Response, reads: bool) -> Vec<AuditOutcome> {
        let log = AuditLog::default();
        let body = conclude(log.begin(new_record()), path, response).into_body();
        if reads {
            axum::body::to_bytes(body, usize::MAX).await.unwrap();
        } else {
            drop(body);
        }
        let batch = log.next_batch();
        batch.into_iter().map(|record| record.outcome).collect()
    }

    fn streamed(content: Vec<u8>) -> Response {
        let chunk = Ok::<_, std::io::Error>(Bytes::from(content));
        Response::new(Body::from_stream(tokio_stream::once(chunk)))
    }

    #[tokio::test]
    async fn a_conflict_is_a_failure_and_a_dry_run_is_not_recorded() {
        let conflict = StatusCode::CONFLICT.into_response();
        let recorded = outcomes("/restart", conflict, true).await;
        assert_eq!(recorded, [AuditOutcome::Failed]);

        let rejected = tonic::Status::failed_precondition("paused").into_http::<Body>();
        let recorded = outcomes("/clusterd.v1.Admin/Ask", rejected, true).await;
        assert_eq!(recorded, [AuditOutcome::Failed]);

        let mut dry_run = StatusCode::OK.into_response();
        dry_run.extensions_mut().insert(RequestSummary {
            dry_run: true,
            ..RequestSummary::default()
        });
        assert!(outcomes("/restart", dry_run, true).await.is_empty());
    }

    #[tokio::test]
    async fn a_download_succeeds_only_if_all_of_it_is_sent() {
        for (reads, expected) in [
            (true, AuditOutcome::Succeeded),
            (false, AuditOutcome::Unknown),
        ] {
            let mut response = streamed(vec![0; 3]);
            let length = header::HeaderValue::from_static("3");
            response
                .headers_mut()
                .insert(header::CONTENT_LENGTH, length);
            let recorded = outcomes("/snapshot/a.tar", response, reads).await;
            assert_eq!(recorded, [expected]);
        }
    }

    #[tokio::test]
    async fn a_switchover_has_the_outcome_of_its_last_step() {
        use v1::RequestStep::{Accepted, Done, Failed};
        for (last, expected) in [
            (Accepted, AuditOutcome::Accepted),
            (Done, AuditOutcome::Succeeded),
            (Failed, AuditOutcome::Failed),
        ] {
            let mut content = Vec::new();
            for step in [Accepted, last] {
                let progress = v1::AskProgress {
                    step: step.into(),
                    ..v1::AskProgress::default()
                };
                let message = progress.encode_to_vec();
                content.extend([0, 0, 0, 0, u8::try_from(message.len()).unwrap()]);
                content.extend(message);
            }
            let recorded = outcomes("/clusterd.v1.Admin/Ask", streamed(content), true).await;
            assert_eq!(recorded, [expected]);
        }
    }
}
