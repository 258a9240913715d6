//! Leader rule: turns a scheduled operation into a request when it is due, or skips it with a
//! reason. The wall clock only triggers it; the checks are those of a manual request.

use std::time::Duration;

use crate::base::remote_primary::REMOTE;
use crate::base::{MemberName, PostgresStatus};
use crate::cluster::command::Command;
use crate::cluster::reason::Reason;
use crate::cluster::report::MemberReport;
use crate::cluster::verdict::{Verdict, propose};
use crate::cluster::view::ClusterView;
use crate::features::planned_work::state::schedule::{
    Conditions, Role, Schedule, ScheduledAction, version_number, version_text,
};
use crate::features::settings::pending::SERVER_VERSION;

/// How late a scheduled operation may still start. This covers a leader change without leaving the
/// chosen time window. Patroni allows 1.5 times `loop_wait`, 15 s by default.
pub const MAX_START_DELAY: Duration = Duration::from_secs(30);

/// Starts or skips the first scheduled operation that is due.
pub fn due(view: &ClusterView) -> Verdict {
    let Some(now) = view.wall_unix_ms else {
        return Verdict::Pass;
    };
    for schedule in &view.state.schedules {
        let Some(late_ms) = now.checked_sub(schedule.due.unix_ms) else {
            continue;
        };
        let late = Duration::from_millis(late_ms);
        let verdict = match ready(view, &schedule.work) {
            Ok(()) if late <= MAX_START_DELAY => begin(schedule),
            Err(NotReady::Permanent(why)) if late <= MAX_START_DELAY => skip(schedule, why),
            Err(NotReady::Temporary(_)) if late <= MAX_START_DELAY => Verdict::Pass,
            Ok(()) => skip(schedule, too_late(late, "")),
            Err(NotReady::Temporary(why) | NotReady::Permanent(why)) => {
                skip(schedule, too_late(late, &why))
            }
        };
        if verdict != Verdict::Pass {
            return verdict;
        }
    }
    Verdict::Pass
}

fn begin(schedule: &Schedule) -> Verdict {
    propose(
        Command::BeginScheduled {
            id: schedule.id.clone(),
        },
        Reason::ScheduleDue(format!("{} at {}", schedule.work, schedule.due.text)),
    )
}

fn skip(schedule: &Schedule, why: String) -> Verdict {
    let text = format!("{} at {}: {why}", schedule.work, schedule.due.text);
    propose(
        Command::DropScheduled {
            id: schedule.id.clone(),
            why,
        },
        Reason::ScheduleDropped(text),
    )
}

fn too_late(late: Duration, why: &str) -> String {
    let mut text = format!(
        "overdue by {} s (the limit is {} s)",
        late.as_millis().div_ceil(1000),
        MAX_START_DELAY.as_secs()
    );
    if !why.is_empty() {
        text = format!("{text}; {why}");
    }
    text
}

enum NotReady {
    /// The condition may clear shortly.
    Temporary(String),
    /// A condition of the schedule is not met.
    Permanent(String),
}

fn ready(view: &ClusterView, work: &ScheduledAction) -> Result<(), NotReady> {
    if view.state.pause.is_some() {
        return Err(NotReady::Temporary("the cluster is paused".to_owned()));
    }
    let is_open = view
        .state
        .granted()
        .is_some_and(|epoch_state| epoch_state.is_activated);
    if !is_open && view.state.settings.standby_cluster.is_none() {
        return Err(NotReady::Temporary("there is no primary".to_owned()));
    }
    match work {
        ScheduledAction::Switchover { .. } => Ok(()),
        ScheduledAction::Restart { member, conditions } => restart(view, member, conditions),
    }
}

fn restart(
    view: &ClusterView,
    member: &MemberName,
    conditions: &Conditions,
) -> Result<(), NotReady> {
    let Some(report) = view.fresh(member) else {
        return Err(NotReady::Temporary(format!("{member} is unreachable")));
    };
    let unmet = unmet(report, conditions);
    if unmet.is_empty() {
        return Ok(());
    }
    let text = format!("{member} {}", unmet.join(", and "));
    Err(NotReady::Permanent(text))
}

/// Describes each condition that the member does not meet.
pub fn unmet(report: &MemberReport, conditions: &Conditions) -> Vec<String> {
    let mut unmet = Vec::new();
    let postgres = &report.postgres;
    if let Some(scheduled_start) = conditions.of_unix_ms
        && started(postgres) != Some(scheduled_start)
    {
        unmet.push(match started(postgres) {
            Some(_) => "has been restarted since this was scheduled".to_owned(),
            None => format!("is {}", postgres.as_str()),
        });
    }
    if let Some(role) = conditions.role {
        let actual = match postgres {
            PostgresStatus::Primary(_)
            | PostgresStatus::Unresponsive {
                was_primary: true, ..
            } => Some(Role::Primary),
            PostgresStatus::Standby(standby)
                if standby
                    .follows
                    .as_ref()
                    .is_some_and(|follows| follows.member.as_str() == REMOTE) =>
            {
                Some(Role::StandbyLeader)
            }
            PostgresStatus::Standby(_) | PostgresStatus::Unresponsive { .. } => Some(Role::Replica),
            _ => None,
        };
        if actual != Some(role) {
            let actual = actual.map_or(postgres.as_str(), Role::as_str);
            unmet.push(format!("is {actual}, not {}", role.as_str()));
        }
    }
    if let Some(wanted) = conditions.older_than {
        match running_version(report) {
            Some(version) if version < wanted => {}
            Some(version) => unmet.push(format!(
                "runs version {}, which is not older than {}",
                version_text(version),
                version_text(wanted)
            )),
            None => unmet.push("has not reported its version".to_owned()),
        }
    }
    if conditions.pending && report.pending_restart().is_empty() {
        unmet.push("has no pending restart".to_owned());
    }
    unmet
}

/// The version of the running server, even if a newer one is installed.
fn running_version(report: &MemberReport) -> Option<u32> {
    let mut pending = report.pending_restart().iter();
    let Some(newer) = pending.find(|parameter| parameter.name == SERVER_VERSION) else {
        return report.server_version;
    };
    // A distribution suffix may follow: `15.18 (Debian 15.18-0+deb12u1)`.
    let number = newer.from.split_whitespace().next()?;
    version_number(number).ok()
}

/// The start time of the running server, in Unix milliseconds.
pub fn started(postgres: &PostgresStatus) -> Option<u64> {
    match postgres {
        PostgresStatus::Primary(primary) => Some(primary.started_unix_ms),
        PostgresStatus::Standby(standby) => Some(standby.started_unix_ms),
        PostgresStatus::Unknown { .. }
        | PostgresStatus::Empty
        | PostgresStatus::Unusable { .. }
        | PostgresStatus::Stopped(_)
        | PostgresStatus::Starting { .. }
        | PostgresStatus::Unresponsive { .. }
        | PostgresStatus::Stopping => None,
    }
}
