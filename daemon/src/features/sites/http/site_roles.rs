//! Handlers for `/site/switchover`: `POST` switches to the paired site, and `DELETE` aborts.

use std::time::Duration;

use axum::extract::Request;
use axum::http::{Method, StatusCode};
use cluster_core::features::sites::role_change::Progress;
use serde::Deserialize;
use serde_json::json;

use crate::api::error::OpError;
use crate::api::grpc::ApiState;
use crate::api::handle::request_id;
use crate::api::http::{actor, read_body};
use crate::api::reply::{HttpReply, status_code};
use crate::features::sites::roles;

/// How long a request waits for the outcome, as `POST /switchover` does.
const OUTCOME_TIMEOUT: Duration = Duration::from_secs(20);

/// Unknown fields are refused, because a misspelled `dry_run` must not start a switchover.
#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Params {
    request_id: String,
    reason: Option<String>,
    dry_run: bool,
}

impl ApiState {
    /// Handles `POST` and `DELETE` on `/site/switchover`. The permission table answers other paths.
    pub(crate) async fn site_switchover(&self, request: Request) -> HttpReply {
        let is_abort = *request.method() == Method::DELETE;
        let has_query = request.uri().query().is_some();
        let actor = actor(&request);
        let body = match read_body(request).await {
            Ok(body) => body,
            Err(reply) => return reply,
        };
        let result = match parse(&body, has_query) {
            Ok(params) => self.switch_or_abort(params, is_abort, actor).await,
            Err(error) => Err(error),
        };
        result.unwrap_or_else(|error| {
            HttpReply::json(status_code(&error), &json!({"error": error.to_string()}))
        })
    }

    async fn switch_or_abort(
        &self,
        params: Params,
        is_abort: bool,
        actor: String,
    ) -> Result<HttpReply, OpError> {
        let by = match &params.reason {
            Some(reason) => format!("{actor}: {reason}"),
            None => actor,
        };
        let new_id = request_id(&params.request_id)?;
        let local_status = self.cluster.local_status();
        let mut plan = local_status.with_view(self.lease.now(), |view| {
            if is_abort {
                roles::abort(view, &params.request_id, &by)
            } else {
                roles::switchover(view, new_id, &by)
            }
        })?;
        plan.submit(&self.cluster, params.dry_run).await?;
        if params.dry_run {
            let (prober, lease) = (self.validator.as_ref(), self.lease.as_ref());
            let warning = plan.contact_target(&self.cluster, prober, lease).await?;
            plan.warnings.extend(warning);
        }
        let Some(id) = plan.demotion.filter(|_| !params.dry_run) else {
            let body = json!({
                "dry_run": true,
                "changes": plan.changes,
                "warnings": plan.warnings,
                "notes": plan.notes,
            });
            return Ok(HttpReply::json(StatusCode::OK, &body));
        };
        let lease = self.lease.as_ref();
        let progress = roles::wait(&self.cluster, lease, &id, OUTCOME_TIMEOUT).await;
        let verdict = |is_wanted: bool| {
            if is_wanted {
                StatusCode::OK
            } else {
                StatusCode::CONFLICT
            }
        };
        let (code, outcome, primary) = match &progress {
            Progress::Unknown | Progress::Running(_) => (StatusCode::ACCEPTED, "running", None),
            Progress::InDoubt(_) => (StatusCode::SERVICE_UNAVAILABLE, "in_doubt", None),
            Progress::Done(_, primary) => (verdict(!is_abort), "done", primary.as_ref()),
            Progress::Aborted(_, primary) => (verdict(is_abort), "aborted", Some(primary)),
            Progress::Superseded(_) => (StatusCode::CONFLICT, "superseded", None),
        };
        let body = json!({
            "request_id": id.0,
            "outcome": outcome,
            "text": progress.text(),
            "primary": primary,
        });
        Ok(HttpReply::json(code, &body))
    }
}

fn parse(body: &[u8], has_query: bool) -> Result<Params, OpError> {
    if has_query {
        return Err(OpError::invalid("parameters belong in the JSON body"));
    }
    if body.iter().all(u8::is_ascii_whitespace) {
        return Ok(Params::default());
    }
    serde_json::from_slice(body).map_err(|error| OpError::invalid(format!("invalid JSON: {error}")))
}
