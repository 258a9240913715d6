//! Derives the outcome of a request from its response.
//!
//! Only status codes are recorded. An error message can quote a parameter value.

use axum::body::{Bytes, HttpBody as _};
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::Response;
use cluster_core::features::security::state::audit::AuditOutcome;
use cluster_proto::v1;
use hyper::body::Frame;
use prost::Message as _;
use tonic::Code;

use crate::features::security::audit::PendingRecord;

const GRPC_PREFIX: &str = "/clusterd.v1.";

/// An outcome and the status that it was derived from.
type Outcome = (AuditOutcome, String);

/// A response whose outcome is known only at the end of its body.
#[derive(Clone, Copy)]
pub(super) enum Stream {
    /// The steps of a switchover, restart or similar request. It ends with `OK` even if they fail.
    Steps,
    /// The progress of a backup, then its result.
    Backup,
    /// A gRPC download, or other messages whose outcome is in the trailers.
    Messages,
    /// An HTTP download, with the number of bytes that remain.
    File(u64),
}

pub(super) fn stream_of(path: &str, response: &Response) -> Option<Stream> {
    if response.status() != StatusCode::OK || grpc_code(response.headers()).is_some() {
        return None;
    }
    match path.strip_prefix(GRPC_PREFIX) {
        Some("Admin/Ask") => Some(Stream::Steps),
        Some("Admin/CreateBackup") => Some(Stream::Backup),
        Some("Snapshots/Download" | "Audit/ExportAudit" | "Restores/RestoreTables") => {
            Some(Stream::Messages)
        }
        None if response.body().size_hint().exact().is_none() => {
            let length = response.headers().get(header::CONTENT_LENGTH)?;
            length.to_str().ok()?.parse().ok().map(Stream::File)
        }
        Some(_) | None => None,
    }
}

/// Marks a response with the status `OK` whose message reports a failure.
#[derive(Clone, Copy)]
struct ReportsFailure;

/// Builds the response of a unary call whose outcome is in its message.
pub(crate) fn with_outcome<T>(has_failed: bool, message: T) -> tonic::Response<T> {
    let mut response = tonic::Response::new(message);
    if has_failed {
        response.extensions_mut().insert(ReportsFailure);
    }
    response
}

pub(super) fn of_response(path: &str, response: &Response) -> Outcome {
    if response.extensions().get::<ReportsFailure>().is_some() {
        (AuditOutcome::Failed, "job failed".to_owned())
    } else if path.starts_with(GRPC_PREFIX) && response.status() == StatusCode::OK {
        // A unary call has its status in the headers only if it fails.
        of_grpc(grpc_code(response.headers()).unwrap_or(Code::Ok))
    } else {
        of_http(response.status())
    }
}

pub(super) fn finish(pending: &mut PendingRecord, outcome: Outcome) {
    pending.edit(|record| (record.outcome, record.status) = outcome);
    pending.finish();
}

fn grpc_code(headers: &HeaderMap) -> Option<Code> {
    Some(Code::from_bytes(headers.get("grpc-status")?.as_bytes()))
}

fn of_grpc(code: Code) -> Outcome {
    let outcome = match code {
        Code::Ok => AuditOutcome::Succeeded,
        Code::DeadlineExceeded | Code::Cancelled | Code::Unknown => AuditOutcome::Unknown,
        _ => AuditOutcome::Failed,
    };
    (outcome, format!("gRPC {code:?}"))
}

fn of_http(status: StatusCode) -> Outcome {
    let outcome = match status.as_u16() {
        202 => AuditOutcome::Accepted,
        200..=299 => AuditOutcome::Succeeded,
        // As in Patroni, this is also the answer to a request that timed out.
        503 => AuditOutcome::Unknown,
        _ => AuditOutcome::Failed,
    };
    (outcome, format!("HTTP {}", status.as_u16()))
}

/// The last message in a frame. Tonic puts only whole, uncompressed messages in one.
fn last_message(mut data: &[u8]) -> Option<&[u8]> {
    loop {
        let length = u32::from_be_bytes(data.get(1..5)?.try_into().ok()?);
        let (message, rest) = data[5..].split_at_checked(usize::try_from(length).ok()?)?;
        if rest.is_empty() {
            return Some(message);
        }
        data = rest;
    }
}

/// Follows a streamed body. If it is dropped early, the record keeps what was last known.
pub(super) struct StreamWatcher {
    pub(super) pending: PendingRecord,
    pub(super) stream: Stream,
}

impl StreamWatcher {
    pub(super) fn observe(&mut self, frame: &Frame<Bytes>) {
        let code = frame.trailers_ref().and_then(grpc_code);
        let outcome = match (frame.data_ref(), code) {
            (Some(data), _) => self.outcome_after(data),
            (None, Some(Code::Ok)) if matches!(self.stream, Stream::Steps) => None,
            (None, code) => code.map(of_grpc),
        };
        if let Some(outcome) = outcome {
            finish(&mut self.pending, outcome);
        }
    }

    /// A client may disconnect as soon as it has the result, so the trailers are not awaited.
    fn outcome_after(&mut self, data: &[u8]) -> Option<Outcome> {
        match &mut self.stream {
            Stream::Steps => match v1::AskProgress::decode(last_message(data)?).ok()?.step() {
                v1::RequestStep::Done => Some(of_grpc(Code::Ok)),
                v1::RequestStep::Failed => Some((AuditOutcome::Failed, "step failed".to_owned())),
                _ => {
                    self.pending.edit(|record| {
                        record.outcome = AuditOutcome::Accepted;
                        record.status = "in progress".to_owned();
                    });
                    None
                }
            },
            Stream::Backup => {
                let backup = v1::Backup::decode(last_message(data)?).ok()?;
                backup.progress.is_none().then(|| of_grpc(Code::Ok))
            }
            Stream::Messages => None,
            Stream::File(remaining) => {
                *remaining = remaining.saturating_sub(data.len() as u64);
                (*remaining == 0).then(|| of_http(StatusCode::OK))
            }
        }
    }
}
