//! Handlers for `/config`, which exposes the settings as one JSON document.

use axum::extract::Request;
use axum::http::{HeaderValue, Method, StatusCode, header};
use cluster_core::change::Rejected;
use cluster_core::model::Settings;

use crate::api::http::config_document;
use crate::ops::settings::{ApplyError, SettingsUpdate};
use crate::ops::{OpError, settings};
use crate::status::model::ProposeError;

use super::reply::HttpReply;
use super::{HttpState, actor, read_body};

impl HttpState {
    /// Handles `PATCH /config` (partial document) and `PUT /config` (full document), and returns
    /// the full document. With `If-Match`, the change is rejected if the revision has changed since
    /// it was read.
    pub(super) async fn configure(&self, request: Request) -> HttpReply {
        let replaces = *request.method() == Method::PUT;
        let if_match = request.headers().get(header::IF_MATCH).cloned();
        let actor = actor(&request);
        let body = match read_body(request).await {
            Ok(body) => body,
            Err(reply) => return reply,
        };
        let bad_request = |problems: Vec<String>| {
            HttpReply::text(
                StatusCode::BAD_REQUEST,
                format!("{}\n", problems.join("\n")),
            )
        };
        let Ok(body) = serde_json::from_slice(&body) else {
            return bad_request(vec!["invalid JSON: expected an object".to_owned()]);
        };
        let expected = match if_match.map(|value| revision(&value)) {
            Some(None) => {
                return bad_request(vec![
                    "If-Match: expected the ETag returned by GET /config".to_owned(),
                ]);
            }
            Some(revision) => revision,
            None => None,
        };
        let assignments = match config_document::assignments(&body) {
            Ok(assignments) => assignments,
            Err(problems) => return bad_request(problems),
        };
        let update = if replaces {
            SettingsUpdate::Replace(assignments)
        } else {
            SettingsUpdate::Assign(assignments)
        };
        let current = self.cluster.local_status().state.settings_revision();
        if expected.is_some_and(|expected| expected != current) {
            return revision_conflict(&Rejected::SettingsMoved {
                expected: expected.unwrap_or_default(),
                revision: current,
            });
        }
        let (validator, now) = (self.validator.as_ref(), self.lease.now());
        let planned = settings::plan(&self.cluster, validator, now, &update, expected, &actor);
        let planned = match planned.await {
            Ok(planned) => planned,
            Err(problems) => return bad_request(problems),
        };
        match settings::apply(&self.cluster, self.lease.as_ref(), &planned).await {
            Ok(()) => settings_reply(
                &planned.next,
                self.cluster.local_status().state.settings_revision(),
            ),
            Err(ApplyError::Proposal(OpError::Propose(ProposeError::Rejected(rejection)))) => {
                match rejection {
                    Rejected::SettingsMoved { .. } => revision_conflict(&rejection),
                    _ => bad_request(vec![rejection.to_string()]),
                }
            }
            Err(error) => HttpReply::text(StatusCode::SERVICE_UNAVAILABLE, error.to_string()),
        }
    }
}

/// Parses the revision in an `If-Match` header, with or without quotes.
pub(super) fn revision(header: &HeaderValue) -> Option<u64> {
    header.to_str().ok()?.trim().trim_matches('"').parse().ok()
}

/// Returns the settings document with its revision as the `ETag`.
pub(super) fn settings_reply(settings: &Settings, revision: u64) -> HttpReply {
    HttpReply {
        revision: Some(revision),
        ..HttpReply::json(StatusCode::OK, &config_document::document(settings))
    }
}

fn revision_conflict(rejection: &Rejected) -> HttpReply {
    HttpReply::text(StatusCode::PRECONDITION_FAILED, rejection.to_string())
}
