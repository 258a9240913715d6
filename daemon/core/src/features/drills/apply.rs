//! Begins and ends drills, and attributes changes of primary to them.

use super::commands::DrillCommand;
use super::state::{
    DRILLS_KEPT, Drill, DrillKind, DrillOutcome, DrillRequest, DrillResult, DrillRunner,
};
use crate::base::durability::Mode;
use crate::base::{Cause, Epoch, Rejected};
use crate::cluster::context::{Applied, EntryContext, record_action, require_database};
use crate::cluster::state::ClusterState;
use crate::features::backups::state::run::RunKind;
use crate::features::history::entry::{DRILL_ACTOR, EventKind};
use crate::features::restore::state::Restore;
use crate::legacy::stored_text::CANCELLED_BY;

/// The time that a failover drill has to restore service and redundancy.
const FAILOVER_TIMEOUT_MS: u64 = 30 * 60_000;

pub(crate) fn apply(
    state: &mut ClusterState,
    at: EntryContext,
    command: &DrillCommand,
) -> Result<Applied, Rejected> {
    match command {
        DrillCommand::Begin {
            request,
            runner,
            epoch,
        } => begin(state, at, request, runner, *epoch)?,
        DrillCommand::Skip { request, cause } => {
            check_not_repeated(state, request)?;
            let drill = new_drill(state, at, request, None);
            finish(state, at, drill, DrillResult::skipped(cause), None);
        }
        DrillCommand::End {
            drill,
            member,
            result,
        } => {
            let is_meant = |running: &mut Drill| {
                let runner = running.runner.as_ref();
                running.index == *drill && runner.is_some_and(|runner| runner.member == *member)
            };
            // The first result is final. A late one succeeds, so that its sender stops retrying.
            let Some(running) = state.drills.running.take_if(is_meant) else {
                return Ok(Applied::Unchanged);
            };
            finish(state, at, running, result.clone(), None);
        }
        DrillCommand::Cancel { drill, by } => {
            let running = state.drills.running.take_if(|found| found.index == *drill);
            let running = running
                .ok_or_else(|| Rejected::Refused(format!("drill {drill} is not running")))?;
            let result = DrillResult::failed(format!("{CANCELLED_BY}{by}"));
            finish(state, at, running, result, Some(by));
        }
    }
    Ok(Applied::Changed)
}

fn begin(
    state: &mut ClusterState,
    at: EntryContext,
    request: &DrillRequest,
    runner: &DrillRunner,
    epoch: Epoch,
) -> Result<(), Rejected> {
    check_not_repeated(state, request)?;
    require_database(state, &runner.member)?;
    if let Some(obstacle) = obstacle(state, request) {
        return Err(Rejected::Refused(obstacle));
    }
    if epoch != state.epoch() {
        let due = state.epoch();
        return Err(Rejected::WrongEpoch { given: epoch, due });
    }
    let holder = state.granted().map(|epoch_state| &epoch_state.holder);
    if request.kind == DrillKind::Failover && holder != Some(&runner.member) {
        let member = &runner.member;
        return Err(Rejected::Refused(format!("{member} is not the primary")));
    }
    let mut text = format!("{} on {}", request.title(), runner.member);
    if !request.reason.is_empty() {
        text = format!("{text}: {}", request.reason);
    }
    let by = request.due_unix_ms.is_none().then_some(request.by.as_str());
    record_action(state, at, EventKind::Drill, by, text);
    state.drills.running = Some(new_drill(state, at, request, Some(runner.clone())));
    Ok(())
}

fn check_not_repeated(state: &ClusterState, request: &DrillRequest) -> Result<(), Rejected> {
    let due = request.due_unix_ms;
    if due.is_some() && due <= state.drills.latest_due(request.kind) {
        let text = "the drill of this scheduled time is already recorded";
        return Err(Rejected::InvalidState(text.to_owned()));
    }
    Ok(())
}

/// Why the replicated state does not allow the drill, if it does not.
pub(crate) fn obstacle(state: &ClusterState, request: &DrillRequest) -> Option<String> {
    if request.fault.is_some() != (request.kind == DrillKind::Failover) {
        return Some("a failover drill needs a fault, and no other drill has one".to_owned());
    }
    if let Some(running) = &state.drills.running {
        let title = running.request.title();
        return Some(format!("a {title} is already running"));
    }
    if state.system_identifier.is_none() {
        return Some("the cluster is not initialized yet".to_owned());
    }
    let is_passive = state.settings.standby_cluster.is_some();
    let found = match request.kind {
        DrillKind::Failover if is_passive => Some("a standby cluster has no primary to fail"),
        DrillKind::Failover => failover_obstacle(state, request),
        DrillKind::Site if !is_passive => {
            return Some(match &state.site.pairing {
                Some(pairing) => format!(
                    "this is the active site; run the site drill on the passive site {}",
                    pairing.other_name
                ),
                None => {
                    "a site drill runs on a passive site, which is a standby cluster".to_owned()
                }
            });
        }
        DrillKind::Site if state.site.is_changing_role() || state.site.is_frozen() => {
            Some("the site is changing its role")
        }
        DrillKind::Site | DrillKind::Restore => None,
    };
    found.map(str::to_owned)
}

fn failover_obstacle(state: &ClusterState, request: &DrillRequest) -> Option<&'static str> {
    if let Some(operation) = interruption(state) {
        return Some(operation);
    }
    let is_copying = state.open_run(RunKind::Backup).is_some()
        || state.snapshots.values().any(|snapshot| snapshot.is_open());
    if is_copying {
        return Some("a backup or snapshot is being taken");
    }
    let Some(quorum) = state.activated_quorum() else {
        return Some("no primary accepts writes");
    };
    let may_lose = state.settings.mode == Mode::Async || quorum.k == 0;
    (may_lose && !request.accepts_data_loss).then_some(
        "commits are not replicated synchronously, so a failover drill can lose some (accept that \
         with --accept-data-loss, or for scheduled drills with drill_accepts_data_loss)",
    )
}

/// An operation that must not overlap with a failover drill. It prevents a drill from starting, and
/// ends a running one, because the operator's work takes precedence.
pub(crate) fn interruption(state: &ClusterState) -> Option<&'static str> {
    let mut members = state.members.values();
    if state.pause.is_some() {
        Some("the cluster is paused")
    } else if !state.maintenance.is_empty() {
        Some("a member is in maintenance")
    } else if !state.open_requests().is_empty() {
        Some("a switchover, failover, restart, reload or reinit is in progress")
    } else if state.restore.as_ref().is_some_and(Restore::is_open) {
        Some("a restore is in progress or not yet confirmed")
    } else if state.site.is_changing_role() || state.settings.standby_cluster.is_some() {
        Some("the site is changing its role")
    } else if members.any(|member| member.joining.is_some()) {
        Some("a member is being added or replaced")
    } else {
        None
    }
}

fn new_drill(
    state: &ClusterState,
    at: EntryContext,
    request: &DrillRequest,
    runner: Option<DrillRunner>,
) -> Drill {
    let settings = &state.settings.recovery;
    Drill {
        index: at.index,
        request: request.clone(),
        runner,
        epoch: state.epoch(),
        began_unix_ms: at.unix_ms,
        timeout_ms: match request.kind {
            DrillKind::Failover => FAILOVER_TIMEOUT_MS,
            DrillKind::Restore | DrillKind::Site => settings.verify_timeout_ms,
        },
        rto_objective_ms: settings.rto_ms,
        rpo_objective_ms: settings.rpo_ms,
        caused_epoch: None,
        ended_unix_ms: None,
        result: None,
    }
}

fn finish(
    state: &mut ClusterState,
    at: EntryContext,
    mut drill: Drill,
    result: DrillResult,
    by: Option<&str>,
) {
    let result = drill.judge(result);
    let event = match result.outcome {
        DrillOutcome::Passed => EventKind::DrillPassed,
        DrillOutcome::Failed => EventKind::DrillFailed,
        DrillOutcome::Skipped => EventKind::DrillSkipped,
    };
    let text = format!("{}: {}", drill.request.title(), result.detail);
    record_action(state, at, event, by, text);
    drill.ended_unix_ms = Some(at.unix_ms);
    drill.result = Some(result);

    let group = |drill: &Drill| {
        let is_skipped = drill.outcome() == Some(DrillOutcome::Skipped);
        (drill.request.kind, is_skipped)
    };
    let own_group = group(&drill);
    let drills = &mut state.drills;
    drills.ended.push(drill);
    let in_group = drills.ended.iter().filter(|old| group(old) == own_group);
    if in_group.count() > DRILLS_KEPT {
        // The latest scheduled drill stays, or its scheduled time would be due again.
        let latest_due = drills.latest_due(own_group.0);
        let oldest = drills.ended.iter().position(|old| {
            group(old) == own_group
                && (latest_due.is_none() || old.request.due_unix_ms != latest_due)
        });
        if let Some(oldest) = oldest {
            drills.ended.remove(oldest);
        }
    }
}

/// Names the drill as the actor of the event that the current entry recorded, if the event belongs
/// to the change of primary that followed the drill's fault. Decisions never read this.
pub(crate) fn attribute(state: &mut ClusterState, at: EntryContext) {
    let drills = &mut state.drills;
    let latest = state.history.iter_mut().rev();
    for entry in latest.take_while(|entry| entry.index == at.index) {
        let into = match entry.what {
            EventKind::Revoked | EventKind::Released => {
                if let Some(drill) = &mut drills.running
                    && drill.request.kind == DrillKind::Failover
                    && drill.epoch == entry.epoch
                    && !entry.detail().cause().is_some_and(Cause::is_requested)
                {
                    drill.caused_epoch = Some(entry.epoch.next());
                }
                entry.epoch.next()
            }
            EventKind::Granted | EventKind::Promoted | EventKind::Activated => entry.epoch,
            _ => continue,
        };
        if let Some(drill) = drills.that_caused(into) {
            entry.by = Some(format!("{DRILL_ACTOR}{}", drill.index));
        }
    }
}
