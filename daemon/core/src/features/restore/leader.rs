//! The leader's part of an in-place point-in-time restore and its undo.

use std::time::Duration;

use super::state::{Restore, RestoreStage};
use crate::base::{Cause, MemberName, PostgresStatus};
use crate::cluster::command::Command;
use crate::cluster::reason::Reason;
use crate::cluster::report::MemberReport;
use crate::cluster::state::ClusterState;
use crate::cluster::verdict::{Verdict, propose};
use crate::cluster::view::ClusterView;

/// How long the member preparing the restored copy may be unreachable. Longer than a reboot, after
/// which it resumes; clients are not waiting.
pub const UNREACHABLE_LIMIT: Duration = Duration::from_secs(600);

/// How long an undo waits for a member that makes no progress in moving its pre-restore data back, which
/// takes a shutdown and a few renames. Except in `async` mode, continuing without it loses no data.
pub const UNDO_TIMEOUT: Duration = Duration::from_secs(60);

/// Leader rule: revokes the epoch and starts a new generation once the restored copy is ready, or
/// when the restore is undone.
pub fn switch_generation(view: &ClusterView) -> Verdict {
    let Some(restore) = view
        .state
        .restore
        .as_ref()
        .filter(|restore| restore.is_open())
    else {
        return Verdict::Pass;
    };
    if restore.stage == RestoreStage::Copying {
        return fail_if_unreachable(view, restore);
    }
    // A switchover in progress finishes first.
    if !restore.needs_new_generation() || view.state.moving_request().is_some() {
        return Verdict::Pass;
    }
    let command = match view.state.granted() {
        Some(epoch_state) => Command::Revoke {
            epoch: epoch_state.epoch,
            reason: Cause::Restore,
        },
        None => Command::BeginGeneration {
            restore: restore.id.clone(),
        },
    };
    propose(
        command,
        Reason::RestoreBeginsGeneration(restore.spec.target.to_string()),
    )
}

fn fail_if_unreachable(view: &ClusterView, restore: &Restore) -> Verdict {
    let member = &restore.spec.member;
    if view.silent_for(member) < UNREACHABLE_LIMIT {
        return Verdict::Pass;
    }
    let why = format!(
        "{member} became unreachable for {} s while preparing the restore; no data was changed",
        UNREACHABLE_LIMIT.as_secs()
    );
    let fail = Command::FailRestore {
        id: restore.id.clone(),
        why,
    };
    propose(fail, Reason::RestoreAbandoned(member.clone()))
}

/// The members that the first promotion of a generation waits for: the one with the restored copy
/// or, after an undo, those still moving their pre-restore data back.
pub fn awaited(view: &ClusterView) -> Option<Reason> {
    let target = view.state.epoch().next();
    if let Some((member, incarnation)) = view.state.awaited_copy() {
        let seal = view.fresh(member).and_then(|report| report.seal.as_ref());
        let is_sealed =
            seal.is_some_and(|seal| seal.target == target && seal.incarnation == *incarnation);
        return (!is_sealed).then(|| Reason::RestoreWaits(vec![member.clone()]));
    }
    let restore = view.state.restore.as_ref()?;
    let is_undone = restore.stage == RestoreStage::Undone && view.state.is_new_generation();
    if !is_undone {
        return None;
    }
    let has_previous_data = |name: &&MemberName| {
        let report = view.fresh(name);
        report.is_some_and(|report| {
            report.health.restore.keeps_previous_data.as_ref() == Some(&restore.id)
        })
    };
    let all = view.state.databases().map(|(name, _)| name);
    let all = all.filter(|name| view.stalled_for(view.ended_age, [*name]) < UNDO_TIMEOUT);
    let members: Vec<MemberName> = all.filter(has_previous_data).cloned().collect();
    (!members.is_empty()).then_some(Reason::RestoreWaits(members))
}

/// Why the restore cannot be undone now. Without a reachable copy of the pre-restore data, an undo
/// would discard the restored cluster and leave nothing to run.
pub fn cannot_undo(view: &ClusterView) -> Option<String> {
    let restore = view.state.restore.as_ref()?;
    if !matches!(restore.stage, RestoreStage::Turned { .. }) {
        return None;
    }
    let has_old_data = |name: &MemberName| {
        view.fresh(name)
            .is_some_and(|report| has_pre_restore_data(view.state, restore, report))
    };
    let all = || view.state.databases().map(|(name, _)| name);
    if all().any(has_old_data) {
        return None;
    }
    let silent: Vec<&str> = all()
        .filter(|name| view.fresh(name).is_none())
        .map(MemberName::as_str)
        .collect();
    Some(match silent.as_slice() {
        [] => "no member has a complete copy of the pre-restore data".to_owned(),
        silent => format!(
            "no reachable member has a complete copy of the pre-restore data; unreachable: {}",
            silent.join(", ")
        ),
    })
}

/// Whether the member has pre-restore data, either moved aside or still in place because it has not
/// joined the restored cluster yet.
fn has_pre_restore_data(state: &ClusterState, restore: &Restore, report: &MemberReport) -> bool {
    if report.health.restore.keeps_previous_data.is_some() {
        return report.health.restore.keeps_previous_data.as_ref() == Some(&restore.id);
    }
    let end_of_wal = match &report.postgres {
        PostgresStatus::Standby(standby) => (standby.timeline, standby.end_of_wal()),
        PostgresStatus::Stopped(stopped) => match stopped.min_recovery_timeline {
            Some(timeline) => (timeline, stopped.min_recovery_end),
            None => (stopped.checkpoint_timeline, stopped.checkpoint),
        },
        _ => return false,
    };
    let incarnation = report.incarnation;
    incarnation.is_some_and(|incarnation| {
        !state.is_current_generation((&report.member, incarnation), end_of_wal)
    })
}
