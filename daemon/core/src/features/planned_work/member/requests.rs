//! An operator's requests to a standby: restart, reload and reinit.

use crate::base::finding::Code;
use crate::base::{EpochState, PostgresStatus};
use crate::cluster::action::{Action, MemberVerdict, act, idle};
use crate::cluster::command::Command;
use crate::cluster::reason::Reason;
use crate::cluster::view::MemberView;
use crate::features::planned_work::state::request::{RequestKind, RequestOutcome, Step};
use crate::features::replication::{cloning, overwrite};
use crate::features::slots::state::are_usable;

/// Carries out a pending reinit request and ignores other kinds.
pub(crate) fn reinit(view: &MemberView, epoch_state: &EpochState) -> Option<MemberVerdict> {
    on_request(view, epoch_state).filter(|verdict| matches!(verdict.action, Action::Clone { .. }))
}

/// Carries out the oldest open request for this standby. Once it is done, the next one waits until
/// the leader has recorded the result.
///
/// A member reports only its last completed request. Two open requests would otherwise alternate
/// indefinitely, and a standby that keeps restarting acknowledges no commits.
pub(crate) fn on_request(view: &MemberView, epoch_state: &EpochState) -> Option<MemberVerdict> {
    let request = view.state.next_request_of(view.me)?;
    if view.done_request == Some(&request.id) {
        return None;
    }
    let id = request.id.clone();
    let text = format!("{} by {}", request.kind.verb(), request.by);
    match &request.kind {
        // Without a running server there is nothing to restart. The normal rules first clean up
        // after a previous daemon process and start one.
        RequestKind::Restart { .. } if has_server(view) => {
            if streams_in_epoch(view, epoch_state) && !view.state.can_stop_standby(view.me) {
                let text = format!("{text}, once this member is no longer a synchronous standby");
                return Some(idle(Reason::OnRequest(text)));
            }
            Some(act(
                Action::RestartStandby { request: Some(id) },
                Reason::OnRequest(text),
            ))
        }
        RequestKind::Reload { .. } => {
            Some(act(Action::Reload { request: id }, Reason::OnRequest(text)))
        }
        RequestKind::Reinit { .. } => match overwrite::obstacle(view, epoch_state) {
            // Until it can be replaced, the old copy keeps following the primary.
            None => Some(cloning::clone(view, epoch_state, Some(id), text))
                .filter(|verdict| !matches!(verdict.reason, Reason::CorruptSource(_))),
            Some(reason) => streams_in_epoch(view, epoch_state).then(|| idle(reason)),
        },
        RequestKind::Restart { .. }
        | RequestKind::Switchover { .. }
        | RequestKind::Failover { .. }
        | RequestKind::RestartPending => None,
    }
}

/// Restarts the target of a switchover while the primary still serves, once its staged slots are complete.
pub(crate) fn load_slots(view: &MemberView) -> Option<MemberVerdict> {
    let request = view.state.moving_request()?;
    let is_target = matches!(&request.step, Step::Prepare { to } if to == view.me);
    (is_target && view.health.slots.status.has_staged && are_usable(&view.health.slots.observed))
        .then(|| act(Action::RestartStandby { request: None }, Reason::LoadSlots))
}

/// Fails the restart of a standby that cannot start, because it would block the `reinit` that repairs it.
///
/// This is not in the conflict table: the reinit is queued, not refused, and only this member can
/// observe that the restart ahead of it will not succeed.
pub(crate) fn fail_restart(view: &MemberView, verdict: &MemberVerdict) -> Option<MemberVerdict> {
    let request = view.state.next_request_of(view.me)?;
    let is_waiting = matches!(request.kind, RequestKind::Restart { .. })
        && request.step == Step::Accepted
        && view.done_request != Some(&request.id);
    if !is_waiting || !view.set.is_empty || view.state.followable()?.holder == *view.me {
        return None;
    }
    // A start that keeps failing may still succeed, so it gives way only to a request to replace the data.
    let has_reinit = || {
        view.state.open_requests().iter().any(
            |open| matches!(&open.kind, RequestKind::Reinit { member, .. } if member == view.me),
        )
    };
    let why = match (&verdict.action, &verdict.reason) {
        (
            Action::Idle,
            Reason::VolumeMissing(_)
            | Reason::Unusable(_)
            | Reason::NoSpace(_)
            | Reason::RewindNeedsConsent(..),
        ) => verdict.reason.to_string(),
        (Action::StartSealed | Action::Attach { .. }, _) if has_reinit() => view
            .health
            .status
            .checks
            .get(Code::LastAction.name())?
            .problem()?
            .message
            .clone(),
        _ => return None,
    };
    let (id, outcome) = (
        request.id.clone(),
        RequestOutcome::Failed { why: why.clone() },
    );
    Some(act(
        Action::Submit(Box::new(Command::End { id, outcome })),
        Reason::RequestFailed(why),
    ))
}

/// Whether the standby streams in this epoch, so that the leader can replace it in the sync quorum.
fn streams_in_epoch(view: &MemberView, epoch_state: &EpochState) -> bool {
    let PostgresStatus::Standby(standby) = view.postgres else {
        return false;
    };
    let follows = standby.follows.as_ref();
    follows.is_some_and(|upstream| upstream.epoch == epoch_state.epoch) && standby.is_streaming()
}

fn has_server(view: &MemberView) -> bool {
    matches!(
        view.postgres,
        PostgresStatus::Standby(_) | PostgresStatus::Unresponsive { .. }
    )
}
