//! Handlers for `/config`, which exposes the settings as one JSON document.

use axum::extract::Request;
use axum::http::{HeaderValue, Method, StatusCode, header};
use cluster_core::change::Rejected;
use cluster_core::model::Settings;

use crate::api::config_document;
use crate::api::settings::{self, Wish};
use crate::board::ProposeError;

use super::answer::{Answer, unsupported};
use super::{Http, first_segment};

impl Http {
    /// Handles `PATCH /config` (partial document) and `PUT /config` (full document), and returns
    /// the full document. With `If-Match`, the change is rejected if the revision has changed since
    /// it was read.
    pub(super) async fn configure(&self, request: Request) -> Answer {
        if first_segment(request.uri()) != "config" {
            return unsupported();
        }
        let replaces = *request.method() == Method::PUT;
        let if_match = request.headers().get(header::IF_MATCH).cloned();
        let body = match self.authorized_body(request).await {
            Ok(body) => body,
            Err(reply) => return reply,
        };
        let bad_request = |problems: Vec<String>| {
            Answer::text(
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
            Wish::Replace(assignments)
        } else {
            Wish::Assign(assignments)
        };
        let current = self.asks.board().state.settings_revision();
        if expected.is_some_and(|expected| expected != current) {
            return moved(&Rejected::SettingsMoved {
                expected: expected.unwrap_or_default(),
                revision: current,
            });
        }
        let (validator, now) = (self.try_settings.as_ref(), self.lease.now());
        let planned = match settings::plan(&self.asks, validator, now, &update, expected).await {
            Ok(planned) => planned,
            Err(problems) => return bad_request(problems),
        };
        match settings::carry_out(&self.asks, &planned, "HTTP API").await {
            Ok(()) => configured(&planned.next, self.asks.board().state.settings_revision()),
            Err(ProposeError::Rejected(rejection @ Rejected::SettingsMoved { .. })) => {
                moved(&rejection)
            }
            Err(ProposeError::Rejected(rejection)) => bad_request(vec![rejection.to_string()]),
            Err(error) => Answer::text(StatusCode::SERVICE_UNAVAILABLE, error.to_string()),
        }
    }
}

/// Parses the revision in an `If-Match` header, with or without quotes.
pub(super) fn revision(header: &HeaderValue) -> Option<u64> {
    header.to_str().ok()?.trim().trim_matches('"').parse().ok()
}

/// Returns the settings document with its revision as the `ETag`.
pub(super) fn configured(settings: &Settings, revision: u64) -> Answer {
    Answer {
        revision: Some(revision),
        ..Answer::json(StatusCode::OK, &config_document::document(settings))
    }
}

fn moved(rejection: &Rejected) -> Answer {
    Answer::text(StatusCode::PRECONDITION_FAILED, rejection.to_string())
}
