//! What a member may do while a volume of its own, or of its source, is missing.
//!
//! Recovery recreates a missing tablespace in the bare mount point, and a restartpoint then makes
//! the real volume miss those changes for good. So the server is killed, never shut down cleanly, and
//! stays down until the volume is back.

use super::fencing::held_epoch;
use super::holder::release_grant;
use super::storage::better_off;
use crate::base::durability::Mode;
use crate::base::volumes::MissingVolume;
use crate::base::{Cause, EpochState, MemberName};
use crate::cluster::action::{Action, MemberVerdict, UpgradeStep, act, idle};
use crate::cluster::command::Command;
use crate::cluster::reason::Reason;
use crate::cluster::view::MemberView;
use crate::features::planned_work::state::request::{RequestKind, RequestOutcome};
use crate::features::replication::cloning::follows;

/// The recorded cause for ending the epoch.
const VOLUME_MISSING: &str = "a volume is missing";

/// The verdict to carry out in place of `verdict`.
pub(crate) fn review(view: &MemberView, mut verdict: MemberVerdict) -> MemberVerdict {
    if let Some(why) = incomplete_source(view, &verdict.action) {
        return refuse(verdict.action, why);
    }
    // Directories are in flux while an action replaces them.
    let is_waiting = matches!(verdict.reason, Reason::Busy(_) | Reason::NotCurrent);
    let Some(missing) = view
        .health
        .failover
        .missing_volume
        .as_deref()
        .filter(|_| !is_waiting)
    else {
        return verdict;
    };
    if matches!(
        verdict.action,
        Action::Fence { .. } | Action::Quarantine { .. } | Action::KillForeign
    ) {
        return verdict;
    }
    if let Some(epoch_state) = held_epoch(view) {
        let can_serve = missing.has_wal && epoch_state.fork.is_some() && !view.set.is_empty;
        if can_serve && (missing.is_recent || !has_successor(view, epoch_state)) {
            return verdict;
        }
        verdict = release_grant(view, epoch_state.epoch, Cause::from_text(VOLUME_MISSING));
        if !view.set.is_empty {
            return verdict;
        }
    }
    while_incomplete(view, missing, verdict)
}

fn while_incomplete(
    view: &MemberView,
    missing: &MissingVolume,
    verdict: MemberVerdict,
) -> MemberVerdict {
    let why = missing.message.clone();
    if !view.set.is_empty {
        return act(
            Action::Fence { why: why.clone() },
            Reason::VolumeMissing(why),
        );
    }
    let target = view.durable.min_epoch;
    let needs_seal =
        target > view.state.epoch() && view.seal.is_none_or(|seal| seal.target != target);
    let is_allowed = match &verdict.action {
        Action::StartSealed | Action::ReadEndOfWal { .. }
            if needs_seal && missing.has_wal && !view.cannot_read_wal =>
        {
            return act(
                Action::ReadEndOfWal { target },
                Reason::ReadEndOfWal(target),
            );
        }
        Action::Promise { .. }
        | Action::MarkUsed { .. }
        | Action::Submit(_)
        | Action::Reload { .. } => true,
        Action::Idle => matches!(verdict.reason, Reason::NoSpace(_)),
        // An operator may fill a new, empty volume.
        Action::Clone {
            request: Some(id), ..
        } => {
            let request = view.state.requests.get(id);
            !missing.is_unmounted && request.is_some_and(|request| !request.is_repair())
        }
        // An interrupted step of a restore also leaves directories empty.
        Action::SavePreviousData { .. }
        | Action::InstallRestoredData { .. }
        | Action::ReinstatePreviousData
        | Action::Upgrade(
            UpgradeStep::Discard
            | UpgradeStep::MoveAside
            | UpgradeStep::Install { .. }
            | UpgradeStep::UseBinaries { .. },
        )
        | Action::RemovePreviousData => !missing.is_unmounted,
        _ => false,
    };
    if is_allowed {
        verdict
    } else {
        refuse(verdict.action, why)
    }
}

/// Fails a requested clone, and postpones anything else.
fn refuse(action: Action, why: String) -> MemberVerdict {
    let Action::Clone {
        request: Some(id), ..
    } = action
    else {
        return idle(Reason::VolumeMissing(why));
    };
    let outcome = RequestOutcome::Failed { why: why.clone() };
    act(
        Action::Submit(Box::new(Command::End { id, outcome })),
        Reason::RequestFailed(why),
    )
}

fn incomplete_source(view: &MemberView, action: &Action) -> Option<String> {
    let (from, request) = match action {
        Action::Rewind { from, .. } => (from, None),
        Action::Clone { from, request, .. } => (from, request.as_ref()),
        _ => return None,
    };
    let missing = view
        .reports
        .get(from)?
        .report
        .health
        .failover
        .missing_volume
        .as_ref()?;
    let kind = request.and_then(|id| Some(&view.state.requests.get(id)?.kind));
    let is_from_backup = matches!(
        kind,
        Some(RequestKind::Reinit {
            from_backup: true,
            ..
        })
    );
    (!is_from_backup).then(|| format!("cannot copy from {from}: {}", missing.message))
}

/// Whether a complete standby can take over without WAL from this primary, which an older member could
/// not copy from a stopped server. Until then the primary keeps serving the tables that it has.
fn has_successor(view: &MemberView, epoch_state: &EpochState) -> bool {
    let state = view.state;
    let streams = |name: &MemberName| {
        let seen = view.recent(name).and(view.reports.get(name));
        seen.is_some_and(|seen| follows(seen, epoch_state))
    };
    let has_every_commit = state
        .live_quorums
        .iter()
        .all(|rule| rule.k > 0 && rule.set.keys().all(streams));
    state.pause.is_none()
        && (has_every_commit || state.settings.mode == Mode::Async)
        && better_off(view).any(|report| streams(&report.member))
}
