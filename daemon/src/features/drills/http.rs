//! Handlers for `/drills`: `GET` lists drills, `POST` starts one, and `DELETE` cancels the running
//! one.

use axum::extract::Request;
use axum::http::{Method, StatusCode};
use cluster_proto::v1;
use serde::Deserialize;
use serde_json::json;

use super::ops;
use crate::api::error::OpError;
use crate::api::grpc::ApiState;
use crate::api::http::{actor, read_body};
use crate::api::reply::{HttpReply, status_code, unsupported};

/// Unknown fields are refused, because a misspelled `dry_run` must not inject a fault.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Params {
    kind: String,
    fault: Option<String>,
    #[serde(default)]
    accept_data_loss: bool,
    #[serde(default)]
    reason: String,
    #[serde(default)]
    dry_run: bool,
}

impl ApiState {
    /// Handles every method on `/drills`. The permission table answers paths below it.
    pub(crate) async fn drills(&self, request: Request) -> HttpReply {
        let is_cancel = match *request.method() {
            Method::GET | Method::HEAD | Method::OPTIONS => {
                return HttpReply::json(StatusCode::OK, &json!(ops::list(&self.cluster)));
            }
            Method::POST => false,
            Method::DELETE => true,
            _ => return unsupported(),
        };
        let has_query = request.uri().query().is_some();
        let actor = actor(&request);
        let body = match read_body(request).await {
            Ok(body) => body,
            Err(reply) => return reply,
        };
        let result = if has_query {
            Err(OpError::invalid("parameters belong in the JSON body"))
        } else if !is_cancel {
            self.start_drill(&body, actor).await
        } else if body.trim_ascii().is_empty() {
            ops::cancel(&self.cluster, actor).await
        } else {
            Err(OpError::invalid("DELETE /drills takes no parameters"))
        };
        match result {
            Ok(drill) if drill.outcome == "running" => {
                HttpReply::json(StatusCode::ACCEPTED, &json!(drill))
            }
            Ok(drill) => HttpReply::json(StatusCode::OK, &json!(drill)),
            Err(error) => {
                HttpReply::json(status_code(&error), &json!({"error": error.to_string()}))
            }
        }
    }

    async fn start_drill(&self, body: &[u8], by: String) -> Result<v1::Drill, OpError> {
        let params: Params = serde_json::from_slice(body)
            .map_err(|error| OpError::invalid(format!("invalid JSON: {error}")))?;
        let message = v1::StartDrillRequest {
            kind: params.kind,
            fault: params.fault,
            accept_data_loss: params.accept_data_loss,
            by,
            reason: params.reason,
            dry_run: params.dry_run,
        };
        ops::start(&self.cluster, self.lease.as_ref(), message).await
    }
}
