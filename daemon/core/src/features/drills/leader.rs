//! Leader rule: starts scheduled drills and ends abandoned ones. Also the preconditions of a drill,
//! which are the same whether an operator or a schedule asks for it.

use std::ops::Range;

use super::apply::{interruption, obstacle};
use super::commands::DrillCommand;
use super::state::{Drill, DrillKind, DrillRequest, DrillResult, DrillRunner};
use crate::base::finding::Code;
use crate::base::{PostgresStatus, Recurrence};
use crate::cluster::command::Command;
use crate::cluster::conflicts;
use crate::cluster::reason::Reason;
use crate::cluster::report::MemberReport;
use crate::cluster::state::ClusterState;
use crate::cluster::verdict::{Verdict, propose};
use crate::cluster::view::ClusterView;
use crate::features::history::entry::EventKind;
use crate::features::replication::delayed::apply_delay;
use crate::features::settings::recovery::RecoverySettings;
use crate::features::settings::values::Settings;
use crate::features::snapshots::leader::UNREACHABLE_LIMIT;
use crate::features::status::checks::{Outcome, checks};

/// How long after a drill's timeout the leader waits for the runner's own, more detailed result.
const RESULT_GRACE_MS: u64 = 60_000;

/// Ends the running drill if it cannot finish, and starts or skips the drills that are due.
pub fn decide(view: &ClusterView) -> Verdict {
    if let Some(verdict) = (view.state.drills.running.as_ref()).and_then(|drill| abort(view, drill))
    {
        return verdict;
    }
    let mut waiting = Verdict::Pass;
    for kind in DrillKind::ALL {
        match scheduled(view, kind) {
            Some(verdict @ Verdict::Propose(..)) => return verdict,
            Some(verdict) if waiting == Verdict::Pass => waiting = verdict,
            Some(_) | None => {}
        }
    }
    waiting
}

/// The command that starts the drill now.
///
/// # Errors
/// Why the drill cannot start.
pub fn plan(view: &ClusterView, request: &DrillRequest) -> Result<DrillCommand, String> {
    let conflict = || conflicts::obstacle_among(view.operations(), request.kind.into(), None);
    if let Some(cause) = obstacle(view.state, request).or_else(conflict) {
        return Err(cause);
    }
    let report = match request.kind {
        DrillKind::Failover => {
            if let Some(problems) = failed_checks(view) {
                return Err(format!("doctor is not clean: {problems}"));
            }
            let primary = view.state.granted();
            let report = primary.and_then(|epoch_state| view.fresh(&epoch_state.holder));
            report.ok_or("the primary has not reported recently")?
        }
        DrillKind::Restore => least_loaded(view, |report| report.health.backups.reads_repository)
            .ok_or(
            "no reachable member has a [backup] repository that it can read ([backup] identity)",
        )?,
        DrillKind::Site => least_loaded(view, |report| {
            matches!(report.postgres, PostgresStatus::Standby(_)) && !report.health.is_corrupt()
        })
        .ok_or("no reachable member has an intact, running standby")?,
    };
    Ok(DrillCommand::Begin {
        request: request.clone(),
        runner: DrillRunner {
            member: report.member.clone(),
            daemon_start: report.daemon_start.clone(),
        },
        epoch: view.state.epoch(),
    })
}

/// The checks of `doctor` that do not pass, or `None` if all do. They include a quorum with a voter
/// to spare, the synchronous standbys and a failover candidate.
pub fn failed_checks(view: &ClusterView) -> Option<String> {
    let mut found = Vec::new();
    for check in checks(view) {
        if Code::of(&check.name).is_advisory() {
            continue;
        }
        let (Outcome::Failed(problem) | Outcome::Warning(problem) | Outcome::Unknown(problem)) =
            check.outcome
        else {
            continue;
        };
        found.push(match check.member {
            Some(member) => format!("{} of {member}: {}", check.name, problem.message),
            None => format!("{}: {}", check.name, problem.message),
        });
    }
    (!found.is_empty()).then(|| found.join("; "))
}

/// A suitable member, preferably neither delayed, nor the source of the standbys nor the Raft leader.
fn least_loaded<'v>(
    view: &'v ClusterView,
    is_suitable: impl Fn(&MemberReport) -> bool,
) -> Option<&'v MemberReport> {
    let holder = view.state.granted().map(|epoch_state| &epoch_state.holder);
    let source = holder.or(view.state.current_standby_leader());
    let ranked = view.state.databases().filter_map(|(name, member)| {
        let report = view.fresh(name).filter(|report| is_suitable(report))?;
        let is_delayed = apply_delay(&view.state.settings, name).is_some();
        Some((
            (is_delayed, Some(name) == source, member.node == view.me),
            report,
        ))
    });
    let best = ranked.min_by_key(|(rank, _)| *rank);
    best.map(|(_, report)| report)
}

fn abort(view: &ClusterView, drill: &Drill) -> Option<Verdict> {
    let runner = drill.runner.as_ref()?;
    let member = &runner.member;
    let deadline = (drill.began_unix_ms)
        .saturating_add(drill.timeout_ms)
        .saturating_add(RESULT_GRACE_MS);
    let operation = interruption(view.state).filter(|_| drill.request.kind == DrillKind::Failover);
    let is_restarted = |report: &MemberReport| report.daemon_start != runner.daemon_start;
    let cause = if let Some(operation) = operation {
        format!("interrupted because {operation}")
    } else if view.fresh(member).is_some_and(is_restarted) {
        format!("clusterd on {member} stopped during the drill")
    } else if view.silent_for(member) >= UNREACHABLE_LIMIT {
        let seconds = UNREACHABLE_LIMIT.as_secs();
        format!("{member} was unreachable for {seconds} s during the drill")
    } else if view.wall_unix_ms.is_some_and(|now| now >= deadline) {
        format!("{member} reported no result in time")
    } else {
        return None;
    };
    let end = DrillCommand::End {
        drill: drill.index,
        member: member.clone(),
        result: DrillResult::failed(&cause),
    };
    let end = Command::Drill(Box::new(end));
    Some(propose(end, Reason::DrillAborted(cause)))
}

/// A drill that is due is attempted throughout its window, and is skipped when the window closes.
/// One drill covers all scheduled times that have passed.
fn scheduled(view: &ClusterView, kind: DrillKind) -> Option<Verdict> {
    let now = view.wall_unix_ms?;
    let settings = &view.state.settings.recovery;
    let schedule = settings.drill_schedule(kind);
    if schedule.is_off() {
        return None;
    }
    let handled = view.state.drills.latest_due(kind).unwrap_or(0);
    let since = scheduled_since(view.state, |all| all.recovery.drill_schedule(kind));
    let due = schedule.next(handled.max(since))?;
    let window = window_of(settings, due)?;
    // A new leader has only its own report at first.
    if now < window.start || view.leading_for < view.fresh_within() {
        return None;
    }
    let request = DrillRequest {
        kind,
        fault: (kind == DrillKind::Failover).then_some(settings.failover_drill_fault),
        accepts_data_loss: kind == DrillKind::Failover && settings.drill_accepts_data_loss,
        by: "schedule".to_owned(),
        reason: String::new(),
        due_unix_ms: Some(
            schedule
                .latest(now.min(window.end.saturating_sub(1)))?
                .max(due),
        ),
    };
    let title = request.title();
    Some(match plan(view, &request) {
        Ok(begin) if now < window.end => {
            propose(Command::Drill(Box::new(begin)), Reason::DrillDue(title))
        }
        Err(cause) if now < window.end => {
            Verdict::Wait(Reason::DrillWaits(format!("{title}: {cause}")))
        }
        planned => {
            let cause = planned.err();
            let cause = cause.unwrap_or_else(|| "the cluster was not ready in time".to_owned());
            let reason = Reason::DrillSkipped(format!("{title}: {cause}"));
            let skip = DrillCommand::Skip { request, cause };
            propose(Command::Drill(Box::new(skip)), reason)
        }
    })
}

/// When a drill that is due at `due` may start: in the rest of the window that is open then, or
/// else in the next one. Without `drill_window`, a window opens at `due`.
pub(crate) fn window_of(settings: &RecoverySettings, due: u64) -> Option<Range<u64>> {
    let end = |start: u64| start.saturating_add(settings.drill_window_length_ms);
    let opens = &settings.drill_window;
    if opens.is_off() {
        return Some(due..end(due));
    }
    match opens.latest(due) {
        Some(start) if due < end(start) => Some(due..end(start)),
        Some(_) | None => opens.next(due).map(|start| start..end(start)),
    }
}

/// When the schedule got its current value. Earlier times are never due, so setting a schedule does
/// not inject a fault at once.
pub(crate) fn scheduled_since(
    state: &ClusterState,
    schedule: impl Fn(&Settings) -> &Recurrence,
) -> u64 {
    let current = schedule(&state.settings);
    let revisions = state.settings_log.iter().rev();
    let unchanged = revisions.take_while(|old| schedule(&old.settings) == current);
    let set_at = unchanged.last().map_or(0, |oldest| oldest.at_unix_ms);
    let events = state.history.iter();
    let mut starts =
        events.filter(|entry| matches!(entry.what, EventKind::Formed | EventKind::Restored));
    set_at.max(starts.next_back().map_or(0, |entry| entry.at_unix_ms))
}
