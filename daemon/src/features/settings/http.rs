//! Handlers for `/config`, which exposes the settings and the pause as one JSON document.

use std::sync::Arc;

use axum::extract::Request;
use axum::http::{HeaderValue, Method, StatusCode, header};
use cluster_core::{ClusterState, Rejected, Settings};
use serde_json::{Map, Value, json};

use super::document;
use super::ops::{self, ApplyError, SettingsPlan, SettingsUpdate};
use crate::api::error::OpError;
use crate::api::grpc::ApiState;
use crate::api::handle::ClusterHandle;
use crate::api::http::{actor, read_body};
use crate::api::reply::HttpReply;
use crate::features::planned_work::ops::requests;
use crate::fencing::lease::LeaseView;
use crate::peer::messages::ProposeError;
use crate::sys::limits;

/// A validated request.
struct ConfigPlan {
    settings: Option<SettingsPlan>,
    pause: Option<bool>,
    warnings: Vec<String>,
    actor: String,
}

impl ApiState {
    /// Handles `PATCH /config` (partial document) and `PUT /config` (full document), and returns
    /// the full document. With `If-Match`, the change is rejected if the revision has changed since
    /// it was read.
    pub(crate) async fn configure(&self, request: Request) -> HttpReply {
        let mut plan = match self.plan_config(request).await {
            Ok(plan) => plan,
            Err(reply) => return reply,
        };
        let (cluster, lease) = (&self.cluster, self.lease.as_ref());
        if let Err(reply) = apply(cluster, lease, &plan).await {
            return reply;
        }
        // The ETag must not cover a change that is made during the wait.
        let state = Arc::clone(&cluster.local_status().state);
        if let Some(planned) = &plan.settings {
            let effect = planned.server_change.confirm(cluster, lease).await;
            plan.warnings.extend(effect.obstacles);
        }
        applied_reply(&state, &plan)
    }

    async fn plan_config(&self, request: Request) -> Result<ConfigPlan, HttpReply> {
        let replaces = *request.method() == Method::PUT;
        let if_match = request.headers().get(header::IF_MATCH).cloned();
        let actor = actor(&request);
        let origin = crate::api::access::Origin::of(request.extensions());
        let body = read_body(request).await?;
        let Ok(body) = serde_json::from_slice::<Map<String, Value>>(&body) else {
            return Err(bad_request("invalid JSON: expected an object"));
        };
        let mut expected = match if_match.map(|value| revision(&value)) {
            Some(None) => {
                return Err(bad_request(
                    "If-Match: expected the ETag returned by GET /config",
                ));
            }
            Some(revision) => revision,
            None => None,
        };
        let state = Arc::clone(&self.cluster.local_status().state);
        let is_empty = body.is_empty();
        let mut change = document::read(body, &base(&state, replaces))
            .map_err(|problems| bad_request(&problems.join("\n")))?;
        let current = state.settings_revision();
        if let Some(expected) = expected.filter(|expected| *expected != current) {
            return Err(revision_conflict(&Rejected::SettingsMoved {
                expected,
                revision: current,
            }));
        }
        if change.is_relative {
            expected = Some(current);
        }
        if replaces && change.pause.is_none() && state.pause.is_some() {
            let text = "pause: the cluster stays paused (send false to resume)";
            change.warnings.push(text.to_owned());
        }
        let mut plan = ConfigPlan {
            settings: None,
            pause: change.pause,
            warnings: change.warnings,
            actor,
        };
        let update = if replaces {
            SettingsUpdate::Replace(change.assignments)
        } else if is_empty || !change.assignments.is_empty() {
            SettingsUpdate::Assign(change.assignments)
        } else {
            return Ok(plan);
        };
        let (validator, now) = (self.validator.as_ref(), self.lease.now());
        let mut planned = ops::plan(
            &self.cluster,
            validator,
            now,
            &update,
            expected,
            &plan.actor,
        )
        .await
        .map_err(|problems| bad_request(&problems.join("\n")))?;
        origin
            .check(&state.settings.security, &planned.next.security)
            .map_err(|problem| bad_request(&problem))?;
        let reviewed = self.surveyor.review_promotion(&mut planned, false).await;
        reviewed.map_err(|error| bad_request(&error.to_string()))?;
        plan.warnings
            .extend_from_slice(&planned.durability_reductions);
        plan.warnings.extend_from_slice(&planned.weakenings);
        plan.warnings.extend_from_slice(&planned.ambiguities);
        plan.settings = Some(planned);
        Ok(plan)
    }
}

/// The settings that a document is applied to.
fn base(state: &ClusterState, replaces: bool) -> Settings {
    if replaces {
        return Settings::default();
    }
    let mut settings = state.settings.clone();
    // `"slots": null` must not drop the slot that retains WAL for the paired site.
    if let Some(pairing) = &state.site.pairing {
        settings.slots.remove(&pairing.slot);
    }
    settings
}

/// Applies the settings and the pause, which are separate commands. A pause comes first, because it
/// can be reverted if the settings are rejected. A resume comes last, because a failover that it
/// allows cannot.
async fn apply(
    cluster: &ClusterHandle,
    lease: &dyn LeaseView,
    plan: &ConfigPlan,
) -> Result<(), HttpReply> {
    let has_paused = plan.pause == Some(true)
        && set_pause(cluster, true, &plan.actor)
            .await
            .map_err(|error| unavailable(&error))?;
    if let Some(planned) = &plan.settings
        && let Err(error) = ops::apply(cluster, lease, planned).await
    {
        let is_undecided = matches!(
            error,
            ApplyError::InProgress(_)
                | ApplyError::Proposal(OpError::Propose(ProposeError::Unknown))
        );
        if has_paused && (is_undecided || set_pause(cluster, false, &plan.actor).await.is_err()) {
            return Err(unavailable(&format!(
                "the cluster was paused, but the change of settings was not confirmed: {error}; \
                 repeat the request"
            )));
        }
        return Err(settings_failure(&error));
    }
    if plan.pause == Some(false)
        && let Err(error) = set_pause(cluster, false, &plan.actor).await
    {
        return Err(match &plan.settings {
            Some(_) => unavailable(&format!(
                "the settings were applied, but the cluster may still be paused: {error}; repeat \
                 the request"
            )),
            None => unavailable(&error),
        });
    }
    Ok(())
}

/// Pauses or resumes the cluster, and returns whether that changed anything. The command is always
/// proposed, because this member's view may be stale.
async fn set_pause(cluster: &ClusterHandle, is_paused: bool, by: &str) -> Result<bool, OpError> {
    let outcome = if is_paused {
        requests::pause(cluster, by.to_owned(), false).await
    } else {
        requests::resume(cluster, by.to_owned(), false).await
    };
    let rejection = match outcome {
        Ok(()) => None,
        Err(error @ OpError::Propose(ProposeError::Rejected(_))) => Some(error),
        Err(error) => return Err(error),
    };
    let mut local_status = cluster.subscribe();
    let applied = local_status.wait_for(|status| status.state.pause.is_some() == is_paused);
    let is_applied = tokio::time::timeout(limits::APPLY, applied)
        .await
        .is_ok_and(|seen| seen.is_ok());
    match rejection {
        None => Ok(true),
        // A repeated pause or resume is rejected, but has the requested result.
        Some(_) if is_applied => Ok(false),
        Some(error) => Err(error),
    }
}

/// Logs the warnings of an applied change, and returns them with the new document.
fn applied_reply(state: &ClusterState, plan: &ConfigPlan) -> HttpReply {
    let next = plan.settings.as_ref().map(|planned| &planned.next);
    let is_paused = plan.pause.unwrap_or(state.pause.is_some());
    let mut body = document::document(next.unwrap_or(&state.settings), is_paused);
    if !plan.warnings.is_empty() {
        let warnings = plan.warnings.join("; ");
        tracing::warn!(by = %plan.actor, %warnings, "accepted a change of /config with warnings");
        body[document::WARNINGS] = json!(plan.warnings);
    }
    HttpReply {
        revision: Some(state.settings_revision()),
        ..HttpReply::json(StatusCode::OK, &body)
    }
}

/// Parses the revision in an `If-Match` header, with or without quotes.
pub(super) fn revision(header: &HeaderValue) -> Option<u64> {
    header.to_str().ok()?.trim().trim_matches('"').parse().ok()
}

/// Returns the document for `settings`, which are those of `state` or a masked copy, with the
/// revision as the `ETag`.
pub(crate) fn settings_reply(settings: &Settings, state: &ClusterState) -> HttpReply {
    let body = document::document(settings, state.pause.is_some());
    HttpReply {
        revision: Some(state.settings_revision()),
        ..HttpReply::json(StatusCode::OK, &body)
    }
}

fn settings_failure(error: &ApplyError) -> HttpReply {
    match error {
        ApplyError::Proposal(OpError::Propose(ProposeError::Rejected(rejection))) => {
            match rejection {
                Rejected::SettingsMoved { .. } => revision_conflict(rejection),
                _ => bad_request(&rejection.to_string()),
            }
        }
        _ => unavailable(error),
    }
}

fn bad_request(problems: &str) -> HttpReply {
    HttpReply::text(StatusCode::BAD_REQUEST, format!("{problems}\n"))
}

fn unavailable(error: &impl ToString) -> HttpReply {
    HttpReply::text(StatusCode::SERVICE_UNAVAILABLE, error.to_string())
}

fn revision_conflict(rejection: &Rejected) -> HttpReply {
    HttpReply::text(StatusCode::PRECONDITION_FAILED, rejection.to_string())
}
