//! Patroni's write endpoints, with its request bodies, status codes and messages.
//!
//! Each handler records a request in the cluster state and waits a bounded time for its outcome.

use std::time::Duration;

use axum::http::StatusCode;
use cluster_core::features::planned_work::leader::schedules;
use cluster_core::{MemberName, PostgresStatus, RequestId, RequestKind};
use serde_json::{Map, Value};

use crate::api::error::OpError;
use crate::api::fields::{is_true, text};
use crate::api::handle::{ClusterHandle, WaitOutcome};
use crate::api::reply::{TextReply, error_reply, status_code, text_reply, unknown_outcome};
use crate::features::planned_work::ops::requests;
use crate::features::quorum_recovery::survey::with_consent;
use crate::features::quorum_recovery::surveyor::Surveyor;
use crate::features::status::topology;
use crate::peer::messages::ProposeError;
use crate::reconcile::local_status::{FailoverForecast, LocalStatus};

/// How long to wait for a switchover or failover. Patroni waits 2 × max(10, `loop_wait`) seconds.
const SWITCHOVER_TIMEOUT: Duration = Duration::from_secs(20);
/// How long to wait for a restart by default.
const RESTART_TIMEOUT: Duration = Duration::from_secs(60);

/// A write endpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Endpoint {
    /// `POST /switchover`
    Switchover,
    /// `POST /failover`
    Failover,
    /// `POST /restart`
    Restart,
    /// `POST /reload`
    Reload,
    /// `POST /reinitialize`
    Reinitialize,
}

impl Endpoint {
    fn needs_body(self) -> bool {
        matches!(self, Endpoint::Switchover | Endpoint::Failover)
    }
}

/// Handles one write request from the requester `by`.
pub async fn handle(
    endpoint: Endpoint,
    body: &[u8],
    surveyor: &Surveyor,
    forecast: &dyn FailoverForecast,
    by: &str,
) -> TextReply {
    let cluster = &surveyor.context.cluster;
    let body = match parse(endpoint, body) {
        Ok(body) => body,
        Err(reply) => return reply,
    };
    let result = match endpoint {
        Endpoint::Switchover => switchover(&body, cluster, forecast, by).await,
        Endpoint::Failover => failover(&body, surveyor, forecast, by).await,
        Endpoint::Restart => restart(&body, cluster, by).await,
        Endpoint::Reload => reload(cluster, by).await,
        Endpoint::Reinitialize => reinitialize(&body, cluster, by).await,
    };
    result.unwrap_or_else(|reply| reply)
}

fn parse(endpoint: Endpoint, body: &[u8]) -> Result<Map<String, Value>, TextReply> {
    if body.iter().all(u8::is_ascii_whitespace) && !endpoint.needs_body() {
        return Ok(Map::new());
    }
    serde_json::from_slice::<Map<String, Value>>(body)
        .map_err(|_| text_reply(StatusCode::BAD_REQUEST, "invalid JSON: expected an object"))
}

/// Returns `scheduled_at` unless it is null or empty.
fn scheduled_at(body: &Map<String, Value>) -> Option<&Value> {
    let at = body.get("scheduled_at");
    at.filter(|at| !at.is_null() && at.as_str() != Some(""))
}

fn candidate_in(body: &Map<String, Value>) -> Option<&str> {
    text(body, "candidate").or_else(|| text(body, "member"))
}

async fn switchover(
    body: &Map<String, Value>,
    cluster: &ClusterHandle,
    forecast: &dyn FailoverForecast,
    by: &str,
) -> Result<TextReply, TextReply> {
    let bad = |text| text_reply(StatusCode::BAD_REQUEST, text);
    let local_status = cluster.local_status();
    let leader = text(body, "leader")
        .ok_or_else(|| bad("Switchover could be performed only from a specific leader"))?;
    let candidate = candidate_in(body);
    if let Some(at) = scheduled_at(body) {
        return super::schedule::switchover(cluster, at, leader, candidate, by).await;
    }
    if candidate.is_none() && local_status.state.pause.is_some() {
        return Err(bad(
            "Switchover is possible only to a specific candidate in a paused state",
        ));
    }
    if candidate == Some(leader) {
        return Err(bad("Switchover target and source are the same"));
    }
    let holder = local_status
        .state
        .granted()
        .map(|epoch_state| epoch_state.holder.clone());
    if holder.as_ref().map(MemberName::as_str) != Some(leader) {
        return Err(text_reply(
            StatusCode::PRECONDITION_FAILED,
            "leader name does not match",
        ));
    }
    let to = candidate
        .map(|name| existing_candidate(&local_status, name))
        .transpose()?;
    check_candidates("switchover", &local_status, forecast, to.as_ref())?;
    let outcome = submit_and_wait(
        cluster,
        RequestKind::Switchover { to: to.clone() },
        SWITCHOVER_TIMEOUT,
        by,
    )
    .await?;
    switchover_reply("Switchover", "switched over", cluster, to, outcome)
}

async fn failover(
    body: &Map<String, Value>,
    surveyor: &Surveyor,
    forecast: &dyn FailoverForecast,
    by: &str,
) -> Result<TextReply, TextReply> {
    let bad = |text| text_reply(StatusCode::BAD_REQUEST, text);
    let cluster = &surveyor.context.cluster;
    let local_status = cluster.local_status();
    let candidate = candidate_in(body)
        .ok_or_else(|| bad("Failover could be performed only to a specific candidate"))?;
    if scheduled_at(body).is_some() {
        return Err(bad("Failover can't be scheduled"));
    }
    if text(body, "leader").is_some() {
        return switchover(body, cluster, forecast, by).await;
    }
    let to = existing_candidate(&local_status, candidate)?;
    let is_reachable = topology::members(&local_status, local_status.merged_at)
        .iter()
        .any(|facts| *facts.name == to && facts.is_fresh);
    if !is_reachable {
        return Err(text_reply(
            StatusCode::PRECONDITION_FAILED,
            "failover is not possible: no good candidates have been found",
        ));
    }
    let accepts_loss = body.get("accept_wal_loss") == Some(&Value::Bool(true));
    let kind = RequestKind::Failover { to: to.clone() };
    let reviewed = surveyor.review_request("", &kind, accepts_loss).await;
    reviewed.map_err(|error| {
        let text = format!("failover is not possible: {error}");
        (StatusCode::PRECONDITION_FAILED, text)
    })?;
    let outcome = submit_and_wait(
        cluster,
        kind,
        SWITCHOVER_TIMEOUT,
        &with_consent(by.to_owned(), accepts_loss),
    )
    .await?;
    switchover_reply("Failover", "failed over", cluster, Some(to), outcome)
}

fn existing_candidate(local_status: &LocalStatus, name: &str) -> Result<MemberName, TextReply> {
    name.parse::<MemberName>()
        .ok()
        .filter(|name| local_status.state.members.contains_key(name))
        .ok_or_else(|| text_reply(StatusCode::PRECONDITION_FAILED, "candidate does not exists"))
}

fn check_candidates(
    verb: &str,
    local_status: &LocalStatus,
    forecast: &dyn FailoverForecast,
    to: Option<&MemberName>,
) -> Result<(), TextReply> {
    let fail = |reason| {
        Err((
            StatusCode::PRECONDITION_FAILED,
            format!("{verb} is not possible: {reason}"),
        ))
    };
    if local_status.state.databases().count() < 2 {
        return fail("cluster does not have members except leader");
    }
    let good = forecast
        .candidates(local_status)
        .into_iter()
        .any(|candidate| {
            candidate.reasons.is_empty() && to.is_none_or(|to| *to == candidate.member)
        });
    if good {
        Ok(())
    } else {
        fail("no good candidates have been found")
    }
}

fn switchover_reply(
    operation: &str,
    verb: &str,
    cluster: &ClusterHandle,
    to: Option<MemberName>,
    outcome: WaitOutcome,
) -> Result<TextReply, TextReply> {
    match outcome {
        WaitOutcome::Done(text) => {
            let primary = cluster.holder();
            let message = match (primary, to) {
                (Some(primary), Some(to)) if primary != to => {
                    format!(
                        "{} \"{primary}\" instead of \"{to}\"",
                        capitalized_with_to(verb)
                    )
                }
                (Some(primary), Some(_) | None) => format!("Successfully {verb} to \"{primary}\""),
                (None, _) => text,
            };
            Ok((StatusCode::OK, message))
        }
        WaitOutcome::Failed(reason) => Err((
            StatusCode::SERVICE_UNAVAILABLE,
            format!("{operation} failed: {reason}"),
        )),
        WaitOutcome::Unknown => Err(unknown_outcome(operation, SWITCHOVER_TIMEOUT)),
    }
}

/// Turns `switched over` into `Switched over to`, and likewise for `failed over`.
fn capitalized_with_to(verb: &str) -> String {
    let (first, rest) = verb.split_at(1);
    format!("{}{rest} to", first.to_ascii_uppercase())
}

async fn restart(
    body: &Map<String, Value>,
    cluster: &ClusterHandle,
    by: &str,
) -> Result<TextReply, TextReply> {
    let local_status = cluster.local_status();
    let mut problems = super::schedule::Problems::default();
    let (conditions, limit) = super::schedule::conditions(body, &mut problems);
    if let Some(at) = body.get("schedule") {
        return super::schedule::restart(cluster, at, conditions, problems, by).await;
    }
    problems.check()?;
    if !schedules::unmet(&local_status.own, &conditions).is_empty() {
        return Err(text_reply(
            StatusCode::SERVICE_UNAVAILABLE,
            "restart conditions are not satisfied",
        ));
    }
    let limit = limit.unwrap_or(RESTART_TIMEOUT);
    if matches!(local_status.own.postgres, PostgresStatus::Starting { .. }) {
        return Err(text_reply(
            StatusCode::SERVICE_UNAVAILABLE,
            "postgres is still starting",
        ));
    }
    match submit_and_wait(
        cluster,
        RequestKind::Restart {
            member: local_status.me.clone(),
        },
        limit,
        by,
    )
    .await?
    {
        WaitOutcome::Done(_) => Ok(text_reply(StatusCode::OK, "restarted successfully")),
        WaitOutcome::Failed(reason) => Err((
            StatusCode::SERVICE_UNAVAILABLE,
            format!("restart failed: {reason}"),
        )),
        WaitOutcome::Unknown => Err(unknown_outcome("Restart", limit)),
    }
}

async fn reload(cluster: &ClusterHandle, by: &str) -> Result<TextReply, TextReply> {
    submit(
        cluster,
        RequestKind::Reload {
            member: cluster.local_status().me.clone(),
        },
        by,
    )
    .await?;
    Ok(text_reply(StatusCode::ACCEPTED, "reload scheduled"))
}

async fn reinitialize(
    body: &Map<String, Value>,
    cluster: &ClusterHandle,
    by: &str,
) -> Result<TextReply, TextReply> {
    let force = is_true(body, "force");
    let local_status = cluster.local_status();
    let fail = |text| Err(text_reply(StatusCode::SERVICE_UNAVAILABLE, text));
    match local_status.state.granted() {
        None => return fail("Cluster has no leader, can not reinitialize"),
        Some(epoch_state) if epoch_state.holder == local_status.me => {
            return fail("I am the leader, can not reinitialize");
        }
        Some(_) => {}
    }
    if let Some(busy) = local_status.own.busy.as_ref().filter(|_| !force) {
        return fail(&format!("{} already in progress", busy.with));
    }
    submit(
        cluster,
        RequestKind::Reinit {
            member: local_status.me.clone(),
            from_backup: false,
            from_primary: is_true(body, "from_leader"),
            force,
        },
        by,
    )
    .await?;
    Ok(text_reply(StatusCode::OK, "reinitialize started"))
}

async fn submit_and_wait(
    cluster: &ClusterHandle,
    kind: RequestKind,
    limit: Duration,
    by: &str,
) -> Result<WaitOutcome, TextReply> {
    let id = submit(cluster, kind, by).await?;
    Ok(cluster.wait_for_outcome(&id, limit).await)
}

async fn submit(
    cluster: &ClusterHandle,
    kind: RequestKind,
    by: &str,
) -> Result<RequestId, TextReply> {
    let verb = kind.verb();
    let result = requests::submit(cluster, "", kind, None, by.to_owned(), false).await;
    result.map_err(|error| match &error {
        OpError::Propose(ProposeError::Rejected(reason)) => (
            status_code(&error),
            format!("{verb} is not possible: {reason}"),
        ),
        _ => error_reply(verb, &error),
    })
}
