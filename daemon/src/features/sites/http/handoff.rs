//! HTTP handlers under `/handoff`. A change returns 202 once it is recorded; `GET /handoff` shows
//! its progress.

use std::time::Duration;

use axum::extract::Request;
use axum::http::{Method, StatusCode};
use cluster_core::features::sites::state::HandoffStep;
use serde::Deserialize;
use serde_json::{Value, json};

use crate::api::error::OpError;
use crate::api::grpc::ApiState;
use crate::api::http::{actor, read_body};
use crate::api::reply::{HttpReply, status_code, unsupported};
use crate::features::sites::handoff::report::{HandoffContext, ReportRequest};
use crate::features::sites::handoff::steps::Change;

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

impl ApiState {
    /// Handles all paths under `/handoff`.
    pub(crate) async fn handoff(&self, request: Request) -> HttpReply {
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
            return Ok((StatusCode::OK, json!(report.encode())));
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
        document["report"] = json!(report.encode());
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
