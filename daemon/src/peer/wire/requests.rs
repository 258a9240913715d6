//! Encodes and decodes operator requests, schedules and maintenance windows.

use cluster_core::base::text::shortened;
use cluster_core::features::planned_work::state::request::Step;
use cluster_core::features::planned_work::state::schedule::{Role, ScheduledAction, version_text};
use cluster_core::{Maintenance, MemberName, Request, RequestKind, RequestOutcome, Schedule};
use cluster_proto::v1;

use super::{Error, member_name, name_or_empty, optional_name};

/// Encodes the kind of a request.
pub fn encode_kind(kind: &RequestKind) -> v1::RequestKind {
    use v1::request_kind::Kind;
    let on = |member: &MemberName| v1::OnMember {
        member: member.to_string(),
    };
    let kind = match kind {
        RequestKind::Switchover { to } => Kind::Switchover(v1::Switchover {
            to: name_or_empty(to.as_ref()),
        }),
        RequestKind::Failover { to } => Kind::Failover(v1::Failover { to: to.to_string() }),
        RequestKind::Restart { member } => Kind::Restart(on(member)),
        RequestKind::RestartPending => Kind::RestartPending(v1::Everybody {}),
        RequestKind::Reload { member } => Kind::Reload(on(member)),
        RequestKind::Reinit {
            member,
            from_backup,
            from_primary,
            force,
        } => Kind::Reinit(v1::Reinit {
            member: member.to_string(),
            from_backup: *from_backup,
            from_primary: *from_primary,
            force: *force,
        }),
    };
    v1::RequestKind { kind: Some(kind) }
}

/// Decodes the kind of a request.
///
/// # Errors
/// The kind is missing or a member name is invalid.
pub fn decode_kind(kind: Option<v1::RequestKind>) -> Result<RequestKind, Error> {
    use v1::request_kind::Kind;
    let member = |on: v1::OnMember| member_name("member", &on.member);
    Ok(
        match kind
            .and_then(|kind| kind.kind)
            .ok_or(Error::Missing("kind"))?
        {
            Kind::Switchover(v1::Switchover { to }) => RequestKind::Switchover {
                to: optional_name("to", &to)?,
            },
            Kind::Failover(v1::Failover { to }) => RequestKind::Failover {
                to: member_name("to", &to)?,
            },
            Kind::Restart(on) => RequestKind::Restart {
                member: member(on)?,
            },
            Kind::RestartPending(v1::Everybody {}) => RequestKind::RestartPending,
            Kind::Reload(on) => RequestKind::Reload {
                member: member(on)?,
            },
            Kind::Reinit(reinit) => RequestKind::Reinit {
                member: member_name("member", &reinit.member)?,
                from_backup: reinit.from_backup,
                from_primary: reinit.from_primary,
                force: reinit.force,
            },
        },
    )
}

/// Encodes a request's current step, with its result message once it has ended.
pub fn step(step: &Step) -> (v1::RequestStep, String) {
    match step {
        Step::Accepted => (v1::RequestStep::Accepted, String::new()),
        Step::Prepare { .. } => (v1::RequestStep::Prepare, String::new()),
        Step::Drain { .. } => (v1::RequestStep::Drain, String::new()),
        Step::Moving { .. } => (v1::RequestStep::Moving, String::new()),
        Step::Rolling { member, .. } => (v1::RequestStep::Rolling, member.to_string()),
        Step::Ended(RequestOutcome::Done { text }) => (v1::RequestStep::Done, text.clone()),
        Step::Ended(RequestOutcome::Failed { why }) => (v1::RequestStep::Failed, shortened(why)),
    }
}

/// Encodes a request.
pub fn request(request: &Request) -> v1::Request {
    let (at, text) = step(&request.step);
    v1::Request {
        id: request.id.to_string(),
        kind: Some(encode_kind(&request.kind)),
        by: shortened(&request.by),
        at_unix_ms: request.at_unix_ms,
        step: at.into(),
        to: name_or_empty(request.target()),
        text: cluster_core::features::settings::secrets::mask_message(&text),
    }
}

/// Encodes a scheduled operation.
pub fn work(work: &ScheduledAction) -> v1::schedule::Work {
    match work {
        ScheduledAction::Switchover { from, to } => {
            v1::schedule::Work::Switchover(v1::ScheduledSwitchover {
                from: name_or_empty(from.as_ref()),
                to: name_or_empty(to.as_ref()),
            })
        }
        ScheduledAction::Restart { member, conditions } => {
            let role = conditions.role.map(Role::as_str).unwrap_or_default();
            let older_than = conditions.older_than.map(version_text);
            v1::schedule::Work::Restart(v1::ScheduledRestart {
                member: member.to_string(),
                role: role.to_owned(),
                older_than: older_than.unwrap_or_default(),
                pending: conditions.pending,
                limit_ms: conditions.limit_ms.unwrap_or_default(),
            })
        }
    }
}

/// Encodes a schedule.
pub fn schedule(schedule: &Schedule) -> v1::Schedule {
    v1::Schedule {
        id: schedule.id.to_string(),
        work: Some(work(&schedule.work)),
        due_unix_ms: schedule.due.unix_ms,
        due: schedule.due.text.clone(),
        by: shortened(&schedule.by),
        at_unix_ms: schedule.at_unix_ms,
        text: schedule.work.to_string(),
    }
}

/// Encodes a member's maintenance window.
pub fn maintenance(member: &MemberName, window: &Maintenance) -> v1::Maintenance {
    v1::Maintenance {
        member: member.to_string(),
        since_unix_ms: window.since_unix_ms,
        until_unix_ms: window.until_unix_ms,
        by: shortened(&window.by),
    }
}
