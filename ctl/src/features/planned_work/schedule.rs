//! Schedules and cancels switchovers and restarts, and selects the members to restart.

use cluster_host::clock::millis;
use cluster_proto::json::extend;
use cluster_proto::v1;
use cluster_proto::v1::planned_client::PlannedClient;
use cluster_proto::v1::schedule_request::Work;
use cluster_proto::v1::unschedule_request::What;
use serde_json::json;

use super::args::{Flush, Restart, Switchover};
use crate::client::absent;
use crate::context::Context;
use crate::exit::{CliError, ExitKind};
use crate::options::ChangeArgs;
use crate::output::Report;
use crate::request::requester;

/// Returns the time given with `--scheduled`, or `None` if it is absent or `now`.
pub fn scheduled_time(scheduled: Option<&String>) -> Option<&str> {
    scheduled.map(String::as_str).filter(|at| *at != "now")
}

/// Runs `switchover --scheduled`.
///
/// # Errors
/// The request is refused, reaches no member or times out.
pub async fn switchover(context: &Context, args: &Switchover, at: &str) -> Result<(), CliError> {
    let work = Work::Switchover(v1::ScheduledSwitchover {
        from: args.from.clone().unwrap_or_default(),
        to: args.to.clone().unwrap_or_default(),
    });
    let reason = args.change.reason.as_deref();
    schedule(context, work, at, reason, args.change.dry_run).await
}

/// Runs `restart --scheduled` for each member.
///
/// # Errors
/// A request is refused, reaches no member or times out. Earlier members stay scheduled.
pub async fn restart(
    context: &Context,
    args: &Restart,
    members: &[String],
    at: &str,
) -> Result<(), CliError> {
    for member in members {
        let limit = args.limit.unwrap_or_default();
        let work = Work::Restart(v1::ScheduledRestart {
            member: member.clone(),
            role: args.conditions.role.clone().unwrap_or_default(),
            older_than: args.conditions.pg_version.clone().unwrap_or_default(),
            pending: args.conditions.if_pending,
            limit_ms: millis(limit),
        });
        let reason = args.change.reason.as_deref();
        schedule(context, work, at, reason, args.change.dry_run).await?;
    }
    Ok(())
}

async fn schedule(
    context: &Context,
    work: Work,
    at: &str,
    reason: Option<&str>,
    dry_run: bool,
) -> Result<(), CliError> {
    let message = v1::ScheduleRequest {
        request_id: format!("{:016x}", rand::random::<u64>()),
        work: Some(work),
        at: at.to_owned(),
        by: requester(reason),
        dry_run,
        replaces: false,
    };
    let reply = context
        .client
        .change(None, message, PlannedClient::schedule)
        .await?;
    let scheduled = reply.schedule.unwrap_or_default();
    context.write(&scheduled_report(&scheduled, &reply.notes, dry_run))
}

/// Renders what was, or would be, scheduled.
pub fn scheduled_report(scheduled: &v1::Schedule, notes: &[String], dry_run: bool) -> Report {
    let verb = if dry_run {
        "Would schedule"
    } else {
        "Scheduled"
    };
    let mut human = format!("{verb}: {} at {}\n", scheduled.text, scheduled.due);
    for note in notes {
        human.push_str(&format!("  - {note}\n"));
    }
    human.push_str(if dry_run {
        "Nothing was changed.\n"
    } else {
        "It is checked again when it is due. Show it with `clusterctl status`; cancel it \
         with `clusterctl cancel schedule`.\n"
    });
    let extra = json!({ "dry_run": dry_run, "notes": notes });
    report(scheduled, human, extra)
}

fn report(schedule: &v1::Schedule, human: String, extra: serde_json::Value) -> Report {
    let cells = [&*schedule.id, &schedule.text, &schedule.due];
    Report::record(human, extend(schedule, extra), ["id", "what", "due"], cells)
}

/// Runs `flush`.
///
/// # Errors
/// Nothing is scheduled, or the request is refused, reaches no member or times out.
pub async fn flush(context: &Context, args: &Flush) -> Result<(), CliError> {
    for what in parse_flush_targets(&args.words)? {
        unschedule(context, what, &args.change).await?;
    }
    Ok(())
}

pub(crate) async fn unschedule(
    context: &Context,
    what: What,
    change: &ChangeArgs,
) -> Result<(), CliError> {
    let message = v1::UnscheduleRequest {
        what: Some(what),
        by: requester(change.reason.as_deref()),
        dry_run: change.dry_run,
    };
    let reply = context
        .client
        .change(None, message, PlannedClient::unschedule)
        .await?;
    let cancelled = reply.schedule.unwrap_or_default();
    context.write(&flushed_report(&cancelled, change.dry_run))
}

fn flushed_report(cancelled: &v1::Schedule, dry_run: bool) -> Report {
    let verb = if dry_run { "Would cancel" } else { "Cancelled" };
    let human = format!("{verb}: {} at {}\n", cancelled.text, cancelled.due);
    report(cancelled, human, json!({ "dry_run": dry_run }))
}

/// Parses `switchover`, or `restart` with member names before or after it.
fn parse_flush_targets(words: &[String]) -> Result<Vec<What>, CliError> {
    let usage_error =
        |reason: &str| Err(CliError::new(ExitKind::Usage, format!("flush: {reason}")));
    let is_operation = |word: &String| word == "switchover" || word == "restart";
    let (what, members): (Vec<&String>, Vec<&String>) =
        words.iter().partition(|word| is_operation(word));
    match (what.as_slice(), members.as_slice()) {
        ([what], []) if *what == "switchover" => Ok(vec![What::Switchover(true)]),
        ([what], [_, ..]) if *what == "switchover" => {
            usage_error("`switchover` takes no member names")
        }
        ([_], []) => usage_error("`restart` requires at least one member name"),
        ([_], members) => Ok(members
            .iter()
            .map(|member| What::RestartOf((*member).clone()))
            .collect()),
        ([] | [_, ..], _) => usage_error("expected `switchover` or `restart MEMBER…`"),
    }
}

/// Returns the members that meet the restart conditions now, and reports the others on stderr.
///
/// # Errors
/// A condition is invalid, a member does not exist, or no member responds.
pub async fn matching_members(context: &Context, args: &Restart) -> Result<Vec<String>, CliError> {
    let conditions = &args.conditions;
    let is_unconditional =
        conditions.role.is_none() && conditions.pg_version.is_none() && !conditions.if_pending;
    if is_unconditional && !args.any {
        return Ok(args.members.clone());
    }
    let older_than = match &conditions.pg_version {
        Some(text) => Some(
            cluster_core::features::planned_work::state::schedule::version_number(text).map_err(
                |reason| CliError::new(ExitKind::Usage, format!("--pg-version: {reason}")),
            )?,
        ),
        None => None,
    };
    let status = context.status().await?;
    let (mut fitting, names) = (Vec::new(), members_or_all(&args.members, &status));
    let down = absent::among(&context.client, &names).await;
    for name in &names {
        let Some(member) = status.member(name) else {
            return Err(CliError::new(
                ExitKind::Refused,
                format!("member `{name}` does not exist (see `clusterctl list`)"),
            ));
        };
        match unmet_condition(member, args, older_than) {
            _ if down.contains(name) => eprintln!("skipped: {name} is unreachable"),
            None => fitting.push(name.clone()),
            Some(reason) => eprintln!("skipped: {name} {reason}"),
        }
    }
    if args.any {
        fitting.truncate(1);
    }
    Ok(fitting)
}

/// Returns `members`, or all members except witnesses if it is empty.
pub fn members_or_all(members: &[String], status: &v1::Status) -> Vec<String> {
    if !members.is_empty() {
        return members.to_vec();
    }
    let databases = status.members.iter().filter(|member| !member.is_witness());
    databases.map(|member| member.name.clone()).collect()
}

fn unmet_condition(
    member: &v1::MemberStatus,
    args: &Restart,
    older_than: Option<u32>,
) -> Option<String> {
    let conditions = &args.conditions;
    if let Some(role) = &conditions.role {
        let actual = if member.is_primary() {
            "primary"
        } else {
            "replica"
        };
        // A standby leader is also a replica, as it is for a scheduled restart.
        let is_wanted_leader = role == "standby_leader" && member.is_standby_leader();
        if actual != role && !is_wanted_leader {
            return Some(format!("is {actual}, not {role}"));
        }
    }
    if let Some(wanted) = older_than
        && member.server_version.is_none_or(|actual| actual >= wanted)
    {
        let version = conditions.pg_version.as_deref().unwrap_or_default();
        return Some(format!("does not run a version older than {version}"));
    }
    if conditions.if_pending && !member.pending_restart {
        return Some("has no pending restart".to_owned());
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    fn flushes(words: &[&str]) -> Result<Vec<What>, String> {
        let words: Vec<String> = words.iter().map(|word| (*word).to_owned()).collect();
        parse_flush_targets(&words).map_err(|error| error.message)
    }

    #[test]
    fn flush_accepts_patroni_argument_forms() {
        let of = |member: &str| What::RestartOf(member.to_owned());
        assert_eq!(flushes(&["switchover"]), Ok(vec![What::Switchover(true)]));
        assert_eq!(flushes(&["n2", "restart"]), Ok(vec![of("n2")]));
        assert_eq!(
            flushes(&["restart", "n2", "n3"]),
            Ok(vec![of("n2"), of("n3")])
        );
        for words in [
            &["restart"][..],
            &["n2"],
            &["n2", "switchover"],
            &["restart", "switchover"],
        ] {
            assert!(flushes(words).is_err(), "{words:?}");
        }
    }

    #[test]
    fn scheduled_now_means_unscheduled() {
        assert_eq!(scheduled_time(Some(&"now".to_owned())), None);
        assert_eq!(scheduled_time(Some(&"then".to_owned())), Some("then"));
        assert_eq!(scheduled_time(None), None);
    }
}
