//! Scheduling through Patroni's endpoints: the `scheduled_at` and `schedule` fields, and `DELETE`.
//!
//! Status codes and messages are Patroni's. If a request has several errors, all are returned with
//! the status code of the first.

use std::time::Duration;

use axum::http::StatusCode;
use cluster_core::base::units;
use cluster_core::features::planned_work::commands::ScheduleSpec;
use cluster_core::features::planned_work::state::schedule::{
    Conditions, DueTime, Role, ScheduleSlot, ScheduledAction, version_number,
};
use cluster_core::{MemberKind, MemberName};
use cluster_host::clock::{millis, wall_clock};
use serde_json::{Map, Value};

use crate::api::error::OpError;
use crate::api::fields::is_true;
use crate::api::handle::{ClusterHandle, new_request_id};
use crate::api::reply::{TextReply, error_reply, text_reply};
use crate::features::planned_work::ops::schedule::{self, InvalidTime, parse_due};
use crate::peer::messages::ProposeError;
use crate::reconcile::local_status::LocalStatus;

/// The validation errors of a request body.
#[derive(Debug, Default)]
pub(crate) struct Problems(Vec<TextReply>);

impl Problems {
    pub(crate) fn add(&mut self, code: StatusCode, text: impl Into<String>) {
        self.0.push((code, text.into()));
    }

    /// Fails with the first status code and all messages, if there are any.
    pub(crate) fn check(self) -> Result<(), TextReply> {
        let Some((code, _)) = self.0.first() else {
            return Ok(());
        };
        let texts: Vec<&str> = self.0.iter().map(|(_, text)| text.as_str()).collect();
        Err((*code, texts.join("\n")))
    }
}

/// Parses a scheduled time, adding any error to `problems`.
fn parse_time(value: &Value, action: &str, problems: &mut Problems) -> Option<DueTime> {
    let parsed = match value.as_str() {
        Some(text) => parse_due(text, wall_clock()),
        None => Err(InvalidTime::Malformed),
    };
    match parsed {
        Ok(due) => Some(due),
        Err(error) => {
            let code = match error {
                InvalidTime::NoZone => StatusCode::BAD_REQUEST,
                InvalidTime::Malformed | InvalidTime::Unclear(_) | InvalidTime::Past => {
                    StatusCode::UNPROCESSABLE_ENTITY
                }
            };
            problems.add(code, error.message(action));
            None
        }
    }
}

/// Handles `POST /switchover` with `scheduled_at`. As in Patroni, it replaces an existing schedule.
pub(crate) async fn switchover(
    cluster: &ClusterHandle,
    at: &Value,
    leader: &str,
    candidate: Option<&str>,
    by: &str,
) -> Result<TextReply, TextReply> {
    let local_status = cluster.local_status();
    let mut problems = Problems::default();
    if local_status.state.pause.is_some() {
        let text = "Can't schedule switchover in the paused state";
        problems.add(StatusCode::BAD_REQUEST, text);
    }
    let due = parse_time(at, "switchover", &mut problems);
    if candidate == Some(leader) {
        let text = "Switchover target and source are the same";
        problems.add(StatusCode::BAD_REQUEST, text);
    }
    let from = database_member(&local_status, leader);
    if from.is_none() {
        let text = "leader name does not match";
        problems.add(StatusCode::PRECONDITION_FAILED, text);
    }
    let to = candidate.and_then(|name| database_member(&local_status, name));
    if candidate.is_some() && to.is_none() {
        let text = "candidate does not exists";
        problems.add(StatusCode::PRECONDITION_FAILED, text);
    }
    problems.check()?;
    let Some(due) = due else {
        return Err(text_reply(
            StatusCode::UNPROCESSABLE_ENTITY,
            "the scheduled time is missing",
        ));
    };
    let work = ScheduledAction::Switchover { from, to };
    match create(cluster, work, due, true, by).await {
        Ok(()) => Ok(text_reply(StatusCode::ACCEPTED, "Switchover scheduled")),
        Err(error) => Err(error_reply("Switchover", &error)),
    }
}

async fn create(
    cluster: &ClusterHandle,
    work: ScheduledAction,
    due: DueTime,
    replaces: bool,
    by: &str,
) -> Result<(), OpError> {
    let spec = ScheduleSpec {
        id: new_request_id(),
        work,
        due,
        replaces,
        by: by.to_owned(),
    };
    schedule::create(cluster, spec, false).await.map(drop)
}

/// Returns the name if it belongs to a member that runs PostgreSQL.
fn database_member(local_status: &LocalStatus, name: &str) -> Option<MemberName> {
    let name: MemberName = name.parse().ok()?;
    let member = local_status.state.members.get(&name)?;
    (member.kind == MemberKind::Database).then_some(name)
}

/// Handles `POST /restart` with `schedule`.
pub(crate) async fn restart(
    cluster: &ClusterHandle,
    at: &Value,
    conditions: Conditions,
    mut problems: Problems,
    by: &str,
) -> Result<TextReply, TextReply> {
    let local_status = cluster.local_status();
    if local_status.state.pause.is_some() {
        let text = "Can't schedule restart in the paused state";
        return Err(text_reply(StatusCode::INTERNAL_SERVER_ERROR, text));
    }
    let due = parse_time(at, "restart", &mut problems);
    problems.check()?;
    let Some(due) = due else {
        return Err(text_reply(
            StatusCode::UNPROCESSABLE_ENTITY,
            "the scheduled time is missing",
        ));
    };
    let member = local_status.me.clone();
    let work = ScheduledAction::Restart { member, conditions };
    match create(cluster, work, due, false, by).await {
        Ok(()) => Ok(text_reply(StatusCode::ACCEPTED, "Restart scheduled")),
        Err(OpError::Propose(ProposeError::Rejected(rejection))) => {
            if cluster.local_status().state.pause.is_some() {
                return Err((StatusCode::INTERNAL_SERVER_ERROR, rejection.to_string()));
            }
            // All other causes of a rejection were checked above.
            Err(text_reply(
                StatusCode::CONFLICT,
                "Another restart is already scheduled",
            ))
        }
        Err(error) => Err(error_reply("Restart", &error)),
    }
}

/// Parses the conditions and the timeout of an immediate or scheduled restart.
pub(crate) fn conditions(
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
                conditions.role = value.as_str().and_then(Role::from_name);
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
                    Err(error) => bad(error.to_string()),
                }
            }
            "timeout" => {
                let text = value.as_str().map_or(value.to_string(), str::to_owned);
                let time = units::duration_or_seconds(&text).ok();
                match time.filter(|time| (1..=u64::from(u32::MAX)).contains(&time.as_secs())) {
                    Some(time) => limit = Some(time),
                    None => bad("Timeout should be a positive number of seconds".to_owned()),
                }
            }
            "restart_pending" => conditions.pending = is_true(body, key),
            key => bad(format!("Unknown filter for the scheduled restart: {key}")),
        }
    }
    conditions.limit_ms = limit.map(millis);
    (conditions, limit)
}

/// Handles `DELETE /switchover` and `DELETE /restart`.
pub(crate) async fn cancel(slot: ScheduleSlot, cluster: &ClusterHandle, by: String) -> TextReply {
    let (operation, not_scheduled) = match &slot {
        ScheduleSlot::Switchover => ("switchover", "no switchover is scheduled"),
        ScheduleSlot::Restart(_) => ("restart", "no restarts are scheduled"),
    };
    match schedule::cancel(cluster, slot, by, false).await {
        Ok(_) => (StatusCode::OK, format!("scheduled {operation} deleted")),
        Err(OpError::NotFound(_)) => text_reply(StatusCode::NOT_FOUND, not_scheduled),
        Err(error) => error_reply(operation, &error),
    }
}
