//! Commands for scheduled switchovers and restarts.
//!
//! When a schedule is due, it either becomes an ordinary request or is dropped with the reason
//! recorded in the history. It never runs late.

use super::requests;
use crate::base::{Rejected, RequestId};
use crate::cluster::context::{Applied, EntryContext, record_history, require_database};
use crate::cluster::state::ClusterState;
use crate::features::history::entry::EventKind;
use crate::features::planned_work::commands::ScheduleSpec;
use crate::features::planned_work::state::schedule::{
    DueTime, Schedule, ScheduleSlot, ScheduledAction,
};

/// Records a schedule.
pub(crate) fn schedule(
    state: &mut ClusterState,
    at: EntryContext,
    spec: &ScheduleSpec,
) -> Result<Applied, Rejected> {
    let ScheduleSpec {
        id,
        work,
        due,
        replaces,
        by,
    } = spec;
    if let Some(known) = state.schedules.iter().find(|existing| existing.id == *id) {
        return if known.work == *work && known.due == *due {
            Ok(Applied::Unchanged)
        } else {
            Err(Rejected::Refused(format!(
                "schedule id {id} is already used by a different schedule"
            )))
        };
    }
    // This is a retry of a schedule that has already become a request.
    if state.requests.contains_key(id) {
        return Ok(Applied::Unchanged);
    }
    for name in work.members() {
        require_database(state, name)?;
    }
    if let ScheduledAction::Switchover {
        from: Some(from),
        to: Some(to),
    } = work
        && from == to
    {
        return Err(Rejected::Refused(format!(
            "cannot switch over from {from} to itself"
        )));
    }
    if state.pause.is_some() {
        return Err(Rejected::Refused(
            "the cluster is paused: nothing can be scheduled".to_owned(),
        ));
    }
    let slot = work.slot();
    let known = state
        .schedules
        .iter()
        .position(|existing| existing.work.slot() == slot);
    let mut instead = String::new();
    if let Some(index) = known {
        let known = &state.schedules[index];
        if !replaces {
            return Err(Rejected::Scheduled {
                what: known.work.to_string(),
                due: known.due.text.clone(),
            });
        }
        instead = format!(", instead of {} at {}", known.work, known.due.text);
        state.schedules.remove(index);
    }
    state.schedules.push(Schedule {
        id: id.clone(),
        work: work.clone(),
        due: due.clone(),
        by: by.clone(),
        at_unix_ms: at.unix_ms,
        index: at.index,
    });
    state
        .schedules
        .sort_by_key(|schedule| (schedule.due.unix_ms, schedule.index));
    let text = format!("{work} at {}{instead}, by {by}", due.text);
    record_history(state, at, EventKind::Scheduled, member_of(work), text).by(by);
    Ok(Applied::Changed)
}

fn member_of(work: &ScheduledAction) -> Option<&crate::base::MemberName> {
    match work {
        ScheduledAction::Switchover { to, .. } => to.as_ref(),
        ScheduledAction::Restart { member, .. } => Some(member),
    }
}

/// Cancels a schedule at an operator's request.
pub(crate) fn unschedule(
    state: &mut ClusterState,
    at: EntryContext,
    slot: &ScheduleSlot,
    by: &str,
) -> Result<Applied, Rejected> {
    let known = state
        .schedules
        .iter()
        .position(|existing| existing.work.slot() == *slot);
    let Some(index) = known else {
        return Err(Rejected::NotScheduled(match slot {
            ScheduleSlot::Switchover => "no switchover is scheduled".to_owned(),
            ScheduleSlot::Restart(member) => format!("no restart of {member} is scheduled"),
        }));
    };
    let Schedule { work, due, .. } = state.schedules.remove(index);
    let text = format!("{work} at {}, by {by}", due.text);
    record_history(state, at, EventKind::Unscheduled, member_of(&work), text).by(by);
    Ok(Applied::Changed)
}

/// Drops a schedule at the leader's request.
pub(crate) fn drop(
    state: &mut ClusterState,
    at: EntryContext,
    id: &RequestId,
    reason: &str,
) -> Result<Applied, Rejected> {
    let Some(index) = state
        .schedules
        .iter()
        .position(|existing| existing.id == *id)
    else {
        return Ok(Applied::Unchanged);
    };
    let schedule = state.schedules.remove(index);
    record_drop(state, at, &schedule, reason);
    Ok(Applied::Changed)
}

fn record_drop(state: &mut ClusterState, at: EntryContext, schedule: &Schedule, reason: &str) {
    let Schedule { work, due, .. } = schedule;
    let text = format!("{work} at {}: {reason}", due.text);
    record_history(state, at, EventKind::ScheduleDropped, member_of(work), text);
}

/// Turns a due schedule into a request, unless the same request would be rejected if made manually.
pub(crate) fn begin(
    state: &mut ClusterState,
    at: EntryContext,
    id: &RequestId,
) -> Result<Applied, Rejected> {
    let Some(index) = state
        .schedules
        .iter()
        .position(|existing| existing.id == *id)
    else {
        return Ok(Applied::Unchanged);
    };
    let schedule = state.schedules.remove(index);
    let kind = schedule.work.kind();
    let rejection = other_primary(state, &schedule.work).or_else(|| {
        let checked = requests::check_request(state, &kind);
        checked.err().map(|reason| reason.to_string())
    });
    match rejection {
        Some(reason) => record_drop(state, at, &schedule, &reason),
        None => {
            let Schedule {
                id,
                work,
                due: DueTime { text, .. },
                by,
                ..
            } = schedule;
            let by = format!("{by} (scheduled for {text})");
            requests::record_request(state, at, &id, &kind, work.limit_ms(), &by);
        }
    }
    Ok(Applied::Changed)
}

/// Why a switchover must be dropped, if its `from` member is no longer the primary.
fn other_primary(state: &ClusterState, work: &ScheduledAction) -> Option<String> {
    let ScheduledAction::Switchover {
        from: Some(from), ..
    } = work
    else {
        return None;
    };
    let holder = state.granted().map(|epoch_state| &epoch_state.holder);
    match holder {
        Some(holder) if holder == from => None,
        Some(holder) => Some(format!("{from} is not the primary now, {holder} is")),
        None => Some(format!("{from} is not the primary now, nobody is")),
    }
}
