//! Scheduling through Patroni's endpoints: the `scheduled_at` and `schedule` fields, and `DELETE`.
//!
//! Status codes and messages are Patroni's. If a request has several errors, all are returned with
//! the status code of the first.

use std::time::Duration;

use axum::http::StatusCode;
use cluster_core::change::Command;
use cluster_core::decide::schedules;
use cluster_core::model::schedule::{Conditions, Due, Role, Slot, Work, version_number};
use cluster_core::model::{MemberKind, MemberName};
use serde_json::{Map, Value};

use super::{BadTime, bound, command, due, wall};
use crate::api::asks::{Asks, PROPOSE_LIMIT, new_request_id};
use crate::api::writes::{Answer, Endpoint, is_true, refused, unknown};
use crate::board::{Board, ProposeError};

/// The actor recorded in the history.
const BY: &str = "HTTP API";

/// The validation errors of a request body.
#[derive(Debug, Default)]
pub(in crate::api) struct Problems(Vec<Answer>);

impl Problems {
    pub(in crate::api) fn add(&mut self, code: StatusCode, text: impl Into<String>) {
        self.0.push((code, text.into()));
    }

    /// Fails with the first status code and all messages, if there are any.
    pub(in crate::api) fn check(self) -> Result<(), Answer> {
        let Some((code, _)) = self.0.first() else {
            return Ok(());
        };
        let texts: Vec<&str> = self.0.iter().map(|(_, text)| text.as_str()).collect();
        Err((*code, texts.join("\n")))
    }
}

/// Parses a scheduled time, adding any error to `problems`.
fn time(value: &Value, action: &str, problems: &mut Problems) -> Option<Due> {
    let parsed = match value.as_str() {
        Some(text) => due(text, wall()),
        None => Err(BadTime::Unreadable),
    };
    match parsed {
        Ok(due) => Some(due),
        Err(error) => {
            let code = match error {
                BadTime::NoZone => StatusCode::BAD_REQUEST,
                BadTime::Unreadable | BadTime::Past => StatusCode::UNPROCESSABLE_ENTITY,
            };
            problems.add(code, error.sentence(action));
            None
        }
    }
}

/// Handles `POST /switchover` with `scheduled_at`. As in Patroni, it replaces an existing schedule.
pub(in crate::api) async fn switchover(
    cluster: &Asks,
    at: &Value,
    leader: &str,
    candidate: Option<&str>,
) -> Result<Answer, Answer> {
    let local_status = cluster.board();
    let mut problems = Problems::default();
    if local_status.state.pause.is_some() {
        let text = "Can't schedule switchover in the paused state";
        problems.add(StatusCode::BAD_REQUEST, text);
    }
    let due = time(at, "switchover", &mut problems);
    if candidate == Some(leader) {
        let text = "Switchover target and source are the same";
        problems.add(StatusCode::BAD_REQUEST, text);
    }
    let from = database(&local_status, leader);
    if from.is_none() {
        let text = "leader name does not match";
        problems.add(StatusCode::PRECONDITION_FAILED, text);
    }
    let to = candidate.and_then(|name| database(&local_status, name));
    if candidate.is_some() && to.is_none() {
        let text = "candidate does not exists";
        problems.add(StatusCode::PRECONDITION_FAILED, text);
    }
    problems.check()?;
    let Some(due) = due else {
        return Err(refused(
            StatusCode::UNPROCESSABLE_ENTITY,
            "the scheduled time is missing",
        ));
    };
    let work = Work::Switchover { from, to };
    let command = command(new_request_id(), work, due, true, BY);
    match cluster.propose(command).await {
        Ok(()) => Ok(refused(StatusCode::ACCEPTED, "Switchover scheduled")),
        Err(ProposeError::Rejected(rejection)) => {
            Err((StatusCode::PRECONDITION_FAILED, rejection.to_string()))
        }
        Err(error) => Err(not_proposed("Switchover", &error)),
    }
}

/// Returns the name if it belongs to a member that runs PostgreSQL.
fn database(local_status: &Board, name: &str) -> Option<MemberName> {
    let name: MemberName = name.parse().ok()?;
    let member = local_status.state.members.get(&name)?;
    (member.kind == MemberKind::Database).then_some(name)
}

/// Handles `POST /restart` with `schedule`.
pub(in crate::api) async fn restart(
    cluster: &Asks,
    at: &Value,
    conditions: Conditions,
    mut problems: Problems,
) -> Result<Answer, Answer> {
    let local_status = cluster.board();
    if local_status.state.pause.is_some() {
        let text = "Can't schedule restart in the paused state";
        return Err(refused(StatusCode::INTERNAL_SERVER_ERROR, text));
    }
    let due = time(at, "restart", &mut problems);
    problems.check()?;
    let Some(due) = due else {
        return Err(refused(
            StatusCode::UNPROCESSABLE_ENTITY,
            "the scheduled time is missing",
        ));
    };
    let member = local_status.me.clone();
    let work = bound(&local_status, Work::Restart { member, conditions });
    let command = command(new_request_id(), work, due, false, BY);
    match cluster.propose(command).await {
        Ok(()) => Ok(refused(StatusCode::ACCEPTED, "Restart scheduled")),
        // All other causes of a rejection were checked above.
        Err(ProposeError::Rejected(_)) if cluster.board().state.pause.is_none() => Err(refused(
            StatusCode::CONFLICT,
            "Another restart is already scheduled",
        )),
        Err(ProposeError::Rejected(rejection)) => {
            Err((StatusCode::INTERNAL_SERVER_ERROR, rejection.to_string()))
        }
        Err(error) => Err(not_proposed("Restart", &error)),
    }
}

/// Parses the conditions and the timeout of an immediate or scheduled restart.
pub(in crate::api) fn conditions(
    body: &Map<String, Value>,
    problems: &mut Problems,
) -> (Conditions, Option<Duration>) {
    let mut conditions = Conditions::default();
    let mut limit = None;
    let mut bad = |text: String| problems.add(StatusCode::BAD_REQUEST, text);
    for (key, value) in body {
        match key.as_str() {
            "schedule" => {}
            "role" => {
                conditions.role = value.as_str().and_then(Role::of);
                if conditions.role.is_none() {
                    bad(
                        "PostgreSQL role should be either primary, standby_leader, or replica"
                            .to_owned(),
                    );
                }
            }
            "postgres_version" => {
                let text = value.as_str().map_or(value.to_string(), str::to_owned);
                match version_number(&text) {
                    Ok(version) => conditions.older_than = Some(version),
                    Err(error) => bad(error),
                }
            }
            "timeout" => {
                let number = value.as_u64().or_else(|| value.as_str()?.parse().ok());
                let seconds = number.filter(|seconds| (1..=u64::from(u32::MAX)).contains(seconds));
                match seconds {
                    Some(seconds) => limit = Some(Duration::from_secs(seconds)),
                    None => bad("Timeout should be a positive number of seconds".to_owned()),
                }
            }
            "restart_pending" => conditions.pending = is_true(body, key),
            key => bad(format!("Unknown filter for the scheduled restart: {key}")),
        }
    }
    conditions.limit_ms = limit.map(crate::wire::millis);
    (conditions, limit)
}

/// Whether this member currently meets the restart conditions.
pub(in crate::api) fn are_met(local_status: &Board, conditions: &Conditions) -> bool {
    schedules::unmet(&local_status.own, conditions).is_empty()
}

/// Handles `DELETE /switchover` and `DELETE /restart`.
pub(in crate::api) async fn take_back(endpoint: Endpoint, cluster: &Asks) -> Answer {
    let (slot, operation, not_scheduled) = match endpoint {
        Endpoint::Switchover => (Slot::Switchover, "switchover", "no switchover is scheduled"),
        Endpoint::Restart => {
            let me = cluster.board().me.clone();
            (Slot::Restart(me), "restart", "no restarts are scheduled")
        }
        Endpoint::Failover | Endpoint::Reload | Endpoint::Reinitialize => {
            return refused(StatusCode::NOT_IMPLEMENTED, "Unsupported method");
        }
    };
    let by = BY.to_owned();
    match cluster.propose(Command::Unschedule { slot, by }).await {
        Ok(()) => (StatusCode::OK, format!("scheduled {operation} deleted")),
        Err(ProposeError::Rejected(_)) => refused(StatusCode::NOT_FOUND, not_scheduled),
        Err(error) => not_proposed(operation, &error),
    }
}

fn not_proposed(operation: &str, error: &ProposeError) -> Answer {
    match error {
        ProposeError::Unknown => unknown(operation, PROPOSE_LIMIT),
        error => (StatusCode::SERVICE_UNAVAILABLE, error.to_string()),
    }
}
