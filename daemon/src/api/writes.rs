//! Patroni's write endpoints, with its request bodies, status codes and messages.
//!
//! Each handler records a request in the cluster state and waits a bounded time for its outcome.

use std::time::Duration;

use axum::http::StatusCode;
use cluster_core::change::Command;
use cluster_core::model::{MemberName, PostgresStatus, RequestKind};
use serde_json::{Map, Value};

use super::asks::{Asks, Ending, new_request_id};
use super::{planned, topology};
use crate::board::{Board, Foresight, ProposeError};

/// How long to wait for a switchover or failover. Patroni waits 2 × max(10, `loop_wait`) seconds.
const MOVE_LIMIT: Duration = Duration::from_secs(20);
/// How long to wait for a restart by default.
const RESTART_LIMIT: Duration = Duration::from_secs(60);

/// The status code and body of a response.
pub type Answer = (StatusCode, String);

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
    /// Returns the endpoint for the first path segment.
    pub fn of(segment: &str) -> Option<Endpoint> {
        Some(match segment {
            "switchover" => Endpoint::Switchover,
            "failover" => Endpoint::Failover,
            "restart" => Endpoint::Restart,
            "reload" => Endpoint::Reload,
            "reinitialize" => Endpoint::Reinitialize,
            _ => return None,
        })
    }

    fn needs_body(self) -> bool {
        matches!(self, Endpoint::Switchover | Endpoint::Failover)
    }
}

/// Handles one write request.
pub async fn answer(
    endpoint: Endpoint,
    body: &[u8],
    cluster: &Asks,
    foresight: &dyn Foresight,
) -> Answer {
    let body = match parse(endpoint, body) {
        Ok(body) => body,
        Err(reply) => return reply,
    };
    let result = match endpoint {
        Endpoint::Switchover => switchover(&body, cluster, foresight).await,
        Endpoint::Failover => failover(&body, cluster, foresight).await,
        Endpoint::Restart => restart(&body, cluster).await,
        Endpoint::Reload => reload(cluster).await,
        Endpoint::Reinitialize => reinitialize(&body, cluster).await,
    };
    result.unwrap_or_else(|reply| reply)
}

fn parse(endpoint: Endpoint, body: &[u8]) -> Result<Map<String, Value>, Answer> {
    if body.iter().all(u8::is_ascii_whitespace) && !endpoint.needs_body() {
        return Ok(Map::new());
    }
    serde_json::from_slice::<Map<String, Value>>(body)
        .map_err(|_| refused(StatusCode::BAD_REQUEST, "invalid JSON: expected an object"))
}

pub(super) fn refused(code: StatusCode, text: &str) -> Answer {
    (code, text.to_owned())
}

fn text<'a>(body: &'a Map<String, Value>, key: &str) -> Option<&'a str> {
    body.get(key)
        .and_then(Value::as_str)
        .filter(|text| !text.is_empty())
}

/// Reads a boolean, given as JSON or in one of the spellings that Patroni accepts.
pub(super) fn is_true(body: &Map<String, Value>, key: &str) -> bool {
    match body.get(key) {
        Some(Value::Bool(value)) => *value,
        Some(Value::String(text)) => {
            matches!(
                text.to_ascii_lowercase().as_str(),
                "true" | "on" | "yes" | "1"
            )
        }
        Some(Value::Number(number)) => number.as_u64() == Some(1),
        _ => false,
    }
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
    cluster: &Asks,
    foresight: &dyn Foresight,
) -> Result<Answer, Answer> {
    let bad = |text| refused(StatusCode::BAD_REQUEST, text);
    let local_status = cluster.board();
    let leader = text(body, "leader")
        .ok_or_else(|| bad("Switchover could be performed only from a specific leader"))?;
    let candidate = candidate_in(body);
    if let Some(at) = scheduled_at(body) {
        return planned::http::switchover(cluster, at, leader, candidate).await;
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
        return Err(refused(
            StatusCode::PRECONDITION_FAILED,
            "leader name does not match",
        ));
    }
    let to = candidate
        .map(|name| existing(&local_status, name))
        .transpose()?;
    check_candidates("switchover", &local_status, foresight, to.as_ref())?;
    let outcome = ask(
        cluster,
        RequestKind::Switchover { to: to.clone() },
        MOVE_LIMIT,
    )
    .await?;
    moved("Switchover", "switched over", cluster, to, outcome)
}

async fn failover(
    body: &Map<String, Value>,
    cluster: &Asks,
    foresight: &dyn Foresight,
) -> Result<Answer, Answer> {
    let bad = |text| refused(StatusCode::BAD_REQUEST, text);
    let local_status = cluster.board();
    let candidate = candidate_in(body)
        .ok_or_else(|| bad("Failover could be performed only to a specific candidate"))?;
    if scheduled_at(body).is_some() {
        return Err(bad("Failover can't be scheduled"));
    }
    if text(body, "leader").is_some() {
        return switchover(body, cluster, foresight).await;
    }
    let to = existing(&local_status, candidate)?;
    let is_reachable = topology::members(&local_status, local_status.merged_at)
        .iter()
        .any(|facts| *facts.name == to && facts.is_fresh);
    if !is_reachable {
        return Err(refused(
            StatusCode::PRECONDITION_FAILED,
            "failover is not possible: no good candidates have been found",
        ));
    }
    let outcome = ask(
        cluster,
        RequestKind::Failover { to: to.clone() },
        MOVE_LIMIT,
    )
    .await?;
    moved("Failover", "failed over", cluster, Some(to), outcome)
}

fn existing(local_status: &Board, name: &str) -> Result<MemberName, Answer> {
    name.parse::<MemberName>()
        .ok()
        .filter(|name| local_status.state.members.contains_key(name))
        .ok_or_else(|| refused(StatusCode::PRECONDITION_FAILED, "candidate does not exists"))
}

fn check_candidates(
    verb: &str,
    local_status: &Board,
    foresight: &dyn Foresight,
    to: Option<&MemberName>,
) -> Result<(), Answer> {
    let fail = |reason| {
        Err((
            StatusCode::PRECONDITION_FAILED,
            format!("{verb} is not possible: {reason}"),
        ))
    };
    if local_status.state.databases().count() < 2 {
        return fail("cluster does not have members except leader");
    }
    let good = foresight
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

fn moved(
    operation: &str,
    verb: &str,
    cluster: &Asks,
    to: Option<MemberName>,
    outcome: Ending,
) -> Result<Answer, Answer> {
    match outcome {
        Ending::Done(text) => {
            let primary = cluster.holder();
            let message = match (primary, to) {
                (Some(primary), Some(to)) if primary != to => {
                    format!("{} \"{primary}\" instead of \"{to}\"", capital(verb))
                }
                (Some(primary), Some(_) | None) => format!("Successfully {verb} to \"{primary}\""),
                (None, _) => text,
            };
            Ok((StatusCode::OK, message))
        }
        Ending::Failed(reason) => Err((
            StatusCode::SERVICE_UNAVAILABLE,
            format!("{operation} failed: {reason}"),
        )),
        Ending::Unknown => Err(unknown(operation, MOVE_LIMIT)),
    }
}

/// Turns `switched over` into `Switched over to`, and likewise for `failed over`.
fn capital(verb: &str) -> String {
    let (first, rest) = verb.split_at(1);
    format!("{}{rest} to", first.to_ascii_uppercase())
}

pub(super) fn unknown(operation: &str, limit: Duration) -> Answer {
    let seconds = limit.as_secs();
    let text = format!(
        "{operation} status unknown after {seconds} seconds; operation may still be in progress"
    );
    (StatusCode::SERVICE_UNAVAILABLE, text)
}

async fn restart(body: &Map<String, Value>, cluster: &Asks) -> Result<Answer, Answer> {
    let local_status = cluster.board();
    let mut problems = planned::http::Problems::default();
    let (conditions, limit) = planned::http::conditions(body, &mut problems);
    if let Some(at) = body.get("schedule") {
        return planned::http::restart(cluster, at, conditions, problems).await;
    }
    problems.check()?;
    if !planned::http::are_met(&local_status, &conditions) {
        return Err(refused(
            StatusCode::SERVICE_UNAVAILABLE,
            "restart conditions are not satisfied",
        ));
    }
    let limit = limit.unwrap_or(RESTART_LIMIT);
    if matches!(local_status.own.postgres, PostgresStatus::Starting { .. }) {
        return Err(refused(
            StatusCode::SERVICE_UNAVAILABLE,
            "postgres is still starting",
        ));
    }
    match ask(
        cluster,
        RequestKind::Restart {
            member: local_status.me.clone(),
        },
        limit,
    )
    .await?
    {
        Ending::Done(_) => Ok(refused(StatusCode::OK, "restarted successfully")),
        Ending::Failed(reason) => Err((
            StatusCode::SERVICE_UNAVAILABLE,
            format!("restart failed: {reason}"),
        )),
        Ending::Unknown => Err(unknown("Restart", limit)),
    }
}

async fn reload(cluster: &Asks) -> Result<Answer, Answer> {
    record(
        cluster,
        RequestKind::Reload {
            member: cluster.board().me.clone(),
        },
    )
    .await?;
    Ok(refused(StatusCode::ACCEPTED, "reload scheduled"))
}

async fn reinitialize(body: &Map<String, Value>, cluster: &Asks) -> Result<Answer, Answer> {
    let force = is_true(body, "force");
    let local_status = cluster.board();
    let fail = |text| Err(refused(StatusCode::SERVICE_UNAVAILABLE, text));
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
    record(
        cluster,
        RequestKind::Reinit {
            member: local_status.me.clone(),
            from_backup: false,
            from_primary: is_true(body, "from_leader"),
            force,
        },
    )
    .await?;
    Ok(refused(StatusCode::OK, "reinitialize started"))
}

async fn ask(cluster: &Asks, kind: RequestKind, limit: Duration) -> Result<Ending, Answer> {
    let id = record(cluster, kind).await?;
    Ok(cluster.ended(&id, limit).await)
}

async fn record(
    cluster: &Asks,
    kind: RequestKind,
) -> Result<cluster_core::model::RequestId, Answer> {
    let id = new_request_id();
    let verb = kind.verb();
    let command = Command::Ask {
        id: id.clone(),
        kind,
        by: "HTTP API".to_owned(),
    };
    match cluster.propose(command).await {
        Ok(()) => Ok(id),
        Err(ProposeError::Rejected(reason)) => Err((
            StatusCode::PRECONDITION_FAILED,
            format!("{verb} is not possible: {reason}"),
        )),
        Err(error @ ProposeError::NoLeader(_)) => {
            Err((StatusCode::SERVICE_UNAVAILABLE, error.to_string()))
        }
        Err(ProposeError::Unknown) => Err(unknown(verb, super::asks::PROPOSE_LIMIT)),
    }
}
