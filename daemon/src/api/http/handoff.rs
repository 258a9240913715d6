//! HTTP handlers under `/handoff`. A change returns 202 once it is recorded; `GET /handoff` shows
//! its progress.

use std::time::Duration;

use axum::extract::Request;
use axum::http::{Method, StatusCode};
use cluster_core::model::site::{HandoffStep, SurvivingWal};
use serde::Deserialize;
use serde_json::{Value, json};

use super::reply::status_code;
use super::{HttpReply, HttpState, actor, read_body, unsupported};
use crate::ops::OpError;
use crate::ops::handoff::report::{HandoffContext, HandoffReport, ReportRequest};
use crate::ops::handoff::steps::Change;

/// The body of a change. An unknown field is an error, so that a misspelled limit is not ignored.
#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Body {
    members: Vec<String>,
    archive_timeout_ms: u64,
    oldest_acceptable: Option<String>,
    token: String,
    reason: Option<String>,
    dry_run: bool,
}

impl HttpState {
    /// Handles all paths under `/handoff`.
    pub(super) async fn handoff(&self, request: Request) -> HttpReply {
        let path = request.uri().path().trim_matches('/');
        let action = path.strip_prefix("handoff").unwrap_or_default();
        let action = action.trim_start_matches('/').to_owned();
        match *request.method() {
            Method::GET | Method::HEAD if action.is_empty() => {
                return HttpReply::json(StatusCode::OK, &json!(self.handoffs.status()));
            }
            Method::POST => {}
            _ => return unsupported(),
        }
        let actor = actor(&request);
        let body = match read_body(request).await {
            Ok(body) => body,
            Err(reply) => return reply,
        };
        match perform(&self.handoffs, &action, &body, actor).await {
            Ok((code, document)) => HttpReply::json(code, &document),
            Err(error) => HttpReply {
                content_type: "text/plain",
                ..HttpReply::text(status_code(&error), format!("{error}\n"))
            },
        }
    }
}

async fn perform(
    context: &HandoffContext,
    action: &str,
    body: &[u8],
    actor: String,
) -> Result<(StatusCode, Value), OpError> {
    let body: Body = match body.trim_ascii() {
        [] => Body::default(),
        text => {
            serde_json::from_slice(text).map_err(|error| OpError::invalid(error.to_string()))?
        }
    };
    if action != "database" && body.oldest_acceptable.is_some() {
        let text = "oldest_acceptable: applies only to /handoff/database";
        return Err(OpError::invalid(text));
    }
    let request = ReportRequest {
        members: body.members,
        archive_timeout: Duration::from_millis(body.archive_timeout_ms),
    };
    let change = Change {
        id: String::new(),
        by: match body.reason {
            Some(reason) => format!("{actor}: {reason}"),
            None => actor,
        },
        dry_run: body.dry_run,
    };
    let mut report = None;
    match action {
        "report-timestamp" => {
            let report = context.report(&request).await?;
            return Ok((StatusCode::OK, report_document(&report)));
        }
        "database" => {
            let oldest = body.oldest_acceptable.as_deref();
            report = context.hand_off_database(&request, oldest, &change).await?;
        }
        "reset-state" => context.resolve(&body.token, &change).await?,
        "cancel" => context.cancel(&change).await?,
        other => context.begin(step_of(other)?, &change).await?,
    }
    let mut document = json!(context.status());
    if let Some(report) = &report {
        document["report"] = report_document(report);
    }
    let code = if change.dry_run {
        StatusCode::OK
    } else {
        StatusCode::ACCEPTED
    };
    Ok((code, document))
}

fn step_of(action: &str) -> Result<HandoffStep, OpError> {
    match action {
        "deprovision" => Ok(HandoffStep::Deprovisioning),
        "promote" => Ok(HandoffStep::Promotion),
        "reprovision" => Ok(HandoffStep::Reprovisioning),
        "migrate" => Ok(HandoffStep::Migration),
        "protect" => Ok(HandoffStep::Protection),
        _ => Err(OpError::NotFound("no such step of a handoff".to_owned())),
    }
}

fn wal_document(wal: SurvivingWal) -> Value {
    json!({
        "timeline": wal.end.timeline.0,
        "lsn": wal.end.lsn.to_string(),
        "last_commit_unix_ms": wal.last_commit_unix_ms,
    })
}

/// The same document as `clusterctl handoff report-timestamp -o json`.
fn report_document(report: &HandoffReport) -> Value {
    let (survival, confirmation) = (&report.survival, &report.survival.confirmation);
    let members = survival.members.iter().map(|(name, wal)| {
        json!({
            "member": name.as_str(),
            "replayed": wal_document(wal.replayed),
            "received_lsn": wal.received.to_string(),
        })
    });
    let loss = survival.loss.map(|loss| {
        json!({ "bytes": loss.bytes, "ms": loss.ms, "contact_unix_ms": loss.contact_unix_ms })
    });
    let surviving = SurvivingWal {
        end: confirmation.end,
        last_commit_unix_ms: confirmation.last_commit_unix_ms,
    };
    json!({
        "token": confirmation.to_string(),
        "surviving": wal_document(surviving),
        "members": members.collect::<Vec<_>>(),
        "archive": {
            "state": report.archive.as_str(),
            "wal": report.archive.wal().map(wal_document),
            "error": report.archive.error(),
        },
        "estimated_loss": loss,
        "is_source_primary": report.is_source_primary,
    })
}
