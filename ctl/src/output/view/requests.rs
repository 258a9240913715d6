//! Views of operator requests and scheduled operations.

use cluster_proto::v1;
use serde::Serialize;

use super::non_empty;

/// A scheduled switchover or restart.
#[derive(Clone, Debug, Serialize)]
#[allow(missing_docs)]
pub struct ScheduleView {
    pub id: String,
    pub what: String,
    pub member: Option<String>,
    pub from: Option<String>,
    pub to: Option<String>,
    pub older_than: Option<String>,
    pub due: String,
    pub due_unix_ms: u64,
    pub by: String,
}

impl From<&v1::Schedule> for ScheduleView {
    fn from(schedule: &v1::Schedule) -> Self {
        let (switchover, restart) = match schedule.work.clone() {
            Some(v1::schedule::Work::Switchover(details)) => {
                (details, v1::ScheduledRestart::default())
            }
            Some(v1::schedule::Work::Restart(details)) => {
                (v1::ScheduledSwitchover::default(), details)
            }
            None => Default::default(),
        };
        Self {
            id: schedule.id.clone(),
            what: schedule.text.clone(),
            member: non_empty(&restart.member),
            from: non_empty(&switchover.from),
            to: non_empty(&switchover.to),
            older_than: non_empty(&restart.older_than),
            due: schedule.due.clone(),
            due_unix_ms: schedule.due_unix_ms,
            by: schedule.by.clone(),
        }
    }
}

#[derive(Clone, Debug, Serialize)]
#[allow(missing_docs)]
pub struct RequestView {
    pub id: String,
    pub verb: String,
    pub member: Option<String>,
    pub by: String,
    pub at: String,
    pub step: String,
    pub is_open: bool,
    pub text: String,
}

impl From<&v1::Request> for RequestView {
    fn from(request: &v1::Request) -> Self {
        use v1::request_kind::Kind;
        let (verb, member) = match request.kind.as_ref().and_then(|kind| kind.kind.as_ref()) {
            Some(Kind::Switchover(details)) => ("switchover", details.to.as_str()),
            Some(Kind::Failover(details)) => ("failover", details.to.as_str()),
            Some(Kind::Restart(details)) => ("restart", details.member.as_str()),
            Some(Kind::RestartPending(_)) => ("restart --pending", ""),
            Some(Kind::Reload(details)) => ("reload", details.member.as_str()),
            Some(Kind::Reinit(details)) => ("reinit", details.member.as_str()),
            None => ("unknown", ""),
        };
        let step = request.step();
        Self {
            id: request.id.clone(),
            verb: verb.to_owned(),
            member: non_empty(if request.to.is_empty() {
                member
            } else {
                &request.to
            }),
            by: request.by.clone(),
            at: crate::units::format_timestamp(request.at_unix_ms),
            step: step_name(step).to_owned(),
            is_open: !matches!(step, v1::RequestStep::Done | v1::RequestStep::Failed),
            text: request.text.clone(),
        }
    }
}

/// Returns the name of a request step.
pub fn step_name(step: v1::RequestStep) -> &'static str {
    match step {
        v1::RequestStep::Unspecified => "unknown",
        v1::RequestStep::Accepted => "accepted",
        v1::RequestStep::Prepare => "prepare",
        v1::RequestStep::Drain => "drain",
        v1::RequestStep::Moving => "moving",
        v1::RequestStep::Rolling => "rolling",
        v1::RequestStep::Done => "done",
        v1::RequestStep::Failed => "failed",
    }
}
