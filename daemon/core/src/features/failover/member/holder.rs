//! The steps of the member that holds the latest epoch: promote, serve and release.

use std::time::Duration;

use super::seal;
use super::storage::{cannot_write, hangs};
use crate::base::postgres::{Primary, Standby};
use crate::base::remote_primary::RemotePrimary;
use crate::base::{Cause, Epoch, EpochState, PostgresStatus, RequestId};
use crate::cluster::action::{Action, MemberVerdict, UpgradeStep, act, idle, kill_leftovers};
use crate::cluster::command::Command;
use crate::cluster::reason::Reason;
use crate::cluster::view::MemberView;
use crate::features::planned_work::member::restart;
use crate::features::planned_work::state::request::{RequestKind, Step};
use crate::features::upgrade::state::UpgradeStage;

/// The next action of the member that holds the latest epoch.
pub(crate) fn as_holder(view: &MemberView, epoch_state: &EpochState) -> MemberVerdict {
    let epoch = epoch_state.epoch;
    if Some(epoch_state.incarnation) != view.durable.incarnation {
        return release_grant(
            view,
            epoch,
            Cause::from_text("the data directory was replaced after the grant"),
        );
    }
    let is_used = view.durable.used >= epoch;
    // A stopped primary raises `min_epoch` while its `Release` is in flight. That must not hide why
    // it stopped.
    let has_stopped = is_used && matches!(view.postgres, PostgresStatus::Stopped(_));
    if view.durable.min_epoch > epoch && !has_stopped {
        return release_grant(view, epoch, Cause::from_text("a newer epoch was promised"));
    }
    let is_demoted = demoted_to(view).is_some();
    if is_demoted && !is_used {
        return release_grant(view, epoch, Cause::DemoteCluster);
    }
    let must_continue = !is_used && epoch_state.continues(view.state);
    match view.postgres {
        // `must_stop` has checked the grant, the timeline and the lease.
        PostgresStatus::Primary(primary) => serve(view, epoch_state, primary),
        PostgresStatus::Stopped(_) if !is_used && !view.set.is_empty => kill_leftovers(),
        PostgresStatus::Stopped(stopped)
            if must_continue && restart::is_unchanged(stopped, epoch_state) =>
        {
            restart::start(view, epoch_state)
        }
        PostgresStatus::Stopped(_)
        | PostgresStatus::Starting { .. }
        | PostgresStatus::Standby(_)
            if must_continue =>
        {
            let why = "the server was started before its grant";
            release_grant(view, epoch, Cause::from_text(why))
        }
        PostgresStatus::Standby(standby) if !is_used => promote(view, epoch_state, standby),
        PostgresStatus::Stopped(_) if !is_used => act(Action::StartSealed, Reason::StartSealed),
        PostgresStatus::Starting { .. } if !is_used => idle(Reason::Starting),
        PostgresStatus::Stopping if !is_used => idle(Reason::Stopping),
        PostgresStatus::Unknown { why } => idle(Reason::StatusUnknown(why.clone())),
        PostgresStatus::Unresponsive { for_ms, .. } => {
            let age = Duration::from_millis(*for_ms);
            match cannot_write(view) {
                // Release immediately, so that the leader need not wait for missed renewals.
                Some(failure) => release_grant(view, epoch, Cause::from_text(&failure.cause())),
                None if !hangs(view, *for_ms) => idle(Reason::Unresponsive(age)),
                None => release_grant(view, epoch, Cause::PostgresWedged),
            }
        }
        PostgresStatus::Starting { .. } | PostgresStatus::Standby(_) => release_grant(
            view,
            epoch,
            Cause::from_text("the promotion was interrupted"),
        ),
        // Releasing kills the server, so a requested shutdown may finish while the lease lasts.
        PostgresStatus::Stopping
            if view.health.membership.is_leaving
                && view.holder.may_serve(epoch, view.now, &view.times) =>
        {
            idle(Reason::Stopping)
        }
        PostgresStatus::Stopped(_) | PostgresStatus::Stopping => {
            // A server that the daemon stopped has not crashed.
            let gave_up = view
                .abandoned_epoch
                .filter(|(stopped_epoch, _)| *stopped_epoch == epoch);
            let is_clean =
                matches!(view.postgres, PostgresStatus::Stopped(stopped) if stopped.clean);
            let is_shut_down = view.state.shutdown.is_some() && epoch_state.is_activated;
            let why = match gave_up {
                _ if is_demoted && (is_clean || gave_up.is_some()) => Cause::DemoteCluster,
                Some((_, Cause::Restart)) if is_shut_down => restart::shutdown_cause(view),
                Some((_, why)) => why.clone(),
                None if is_clean && is_shut_down => restart::shutdown_cause(view),
                None if is_clean => restart::cause_of_stop(view, epoch_state),
                None if !view.holder.may_serve(epoch, view.now, &view.times) => Cause::LeaseExpired,
                None if view.holder.has_lapsed => Cause::LeaseExpired,
                None => Cause::PostgresCrashed,
            };
            release_grant(view, epoch, why)
        }
        PostgresStatus::Empty | PostgresStatus::Unusable { .. } => release_grant(
            view,
            epoch,
            Cause::from_text("the data directory cannot be used"),
        ),
    }
}

/// The cluster in whose favor this one must give up its primary.
fn demoted_to<'a>(view: &MemberView<'a>) -> Option<&'a RemotePrimary> {
    let state = view.state;
    let demotion = state.site.open_demotion();
    let demotion = demotion.filter(|_| state.site.stops_primary());
    let source = state.settings.standby_cluster.as_ref();
    source.or(demotion.map(|demotion| &demotion.to))
}

/// Releases a grant that cannot be used: marks it used durably, kills all processes, then sends
/// `Release`.
pub(crate) fn release_grant(view: &MemberView, epoch: Epoch, why: Cause) -> MemberVerdict {
    let reason = Reason::ReleaseGrant(epoch, why.describe().to_owned());
    if view.durable.used < epoch {
        return act(Action::MarkUsed { epoch }, reason);
    }
    if !view.set.is_empty {
        return act(
            Action::Fence {
                why: why.to_string(),
            },
            reason,
        );
    }
    if view.releasing == Some(epoch) {
        return seal_meanwhile(view, epoch);
    }
    let release = Command::Release {
        epoch,
        member: view.me.clone(),
        why,
    };
    act(Action::Submit(Box::new(release)), Reason::Released(epoch))
}

/// While `Release` is in flight, takes the sealing steps that do not start PostgreSQL.
fn seal_meanwhile(view: &MemberView, epoch: Epoch) -> MemberVerdict {
    let verdict = seal::seal(view, epoch.next());
    match verdict.action {
        Action::Promise { .. } | Action::ReadEndOfWal { .. } => verdict,
        _ => idle(Reason::Released(epoch)),
    }
}

/// Kills PostgreSQL and releases a revoked epoch immediately, so that the leader need not wait for
/// the lease to expire.
pub(crate) fn release_revoked(view: &MemberView, epoch_state: &EpochState) -> MemberVerdict {
    let cause = epoch_state.ended_because.clone();
    let cause = cause.unwrap_or_else(|| Cause::from_text("revoked"));
    release_grant(view, epoch_state.epoch, cause)
}

fn promote(view: &MemberView, epoch_state: &EpochState, standby: &Standby) -> MemberVerdict {
    if view.durable.min_epoch < epoch_state.epoch {
        let epoch = epoch_state.epoch;
        return act(Action::Promise { epoch }, Reason::Promise(epoch));
    }
    if standby.follows.is_some() || standby.receiver.is_some() {
        return act(
            Action::Detach {
                epoch: epoch_state.epoch,
            },
            Reason::StopReceiving(epoch_state.epoch),
        );
    }
    if view.health.slots.status.has_staged && !view.state.has_unsafe_slot_copies() {
        return act(Action::RestartStandby { request: None }, Reason::LoadSlots);
    }
    if standby.replay_is_held {
        return seal::replay_everything(epoch_state.epoch);
    }
    if !standby.at_end_of_wal {
        return idle(Reason::ReadingWal);
    }
    let start = epoch_state.start;
    if standby.verified_end() != start {
        let why = format!("WAL ends at {}, expected {start}", standby.verified_end());
        return release_grant(view, epoch_state.epoch, Cause::from_text(&why));
    }
    if !view
        .holder
        .may_promote(epoch_state.epoch, view.now, &view.times)
    {
        return idle(Reason::WaitingForLease(epoch_state.epoch));
    }
    act(
        Action::Promote {
            epoch: epoch_state.epoch,
            timeline: epoch_state.timeline,
            start,
        },
        Reason::Promote(epoch_state.epoch, epoch_state.timeline),
    )
}

/// The next action of a running primary, most urgent first.
fn serve(view: &MemberView, epoch_state: &EpochState, primary: &Primary) -> MemberVerdict {
    let epoch = epoch_state.epoch;
    if !primary.has_signal {
        return act(Action::RestoreSignal, Reason::RestoreSignal);
    }
    if let Some(remote) = demoted_to(view) {
        // Shut down cleanly, so that the remote cluster receives all WAL.
        let reason = Reason::StepsDown(remote.to_string());
        return act(Action::StopForDemotion { epoch }, reason);
    }
    if epoch_state.fork.is_none() {
        if !view.is_prepared {
            return act(Action::Prepare { epoch }, Reason::Preparing(epoch));
        }
        let continued = epoch_state.continues(view.state);
        let Some(fork) = continued.then_some(epoch_state.start).or(primary.fork) else {
            return idle(Reason::StatusUnknown(
                "the start of the timeline is unknown".to_owned(),
            ));
        };
        let promoted = Command::Promoted {
            epoch,
            member: view.me.clone(),
            fork,
        };
        return act(
            Action::Submit(Box::new(promoted)),
            Reason::ReportPromotion(epoch, fork),
        );
    }
    if !epoch_state.is_activated {
        return idle(Reason::WaitingForActivation(epoch));
    }
    if let Some(verdict) = switchover_step(view) {
        return verdict;
    }
    if !primary.is_open {
        return act(Action::Open { epoch }, Reason::AdmitClients(epoch));
    }
    if view
        .state
        .upgrade_in(UpgradeStage::Stopping)
        .is_some_and(|it| it.spec.epoch == epoch)
    {
        let step = UpgradeStep::Stop { epoch };
        return act(Action::Upgrade(step), Reason::UpgradeStep(step.name()));
    }
    if view.state.shutdown.is_some() {
        let reason = Reason::ClusterStopping(Vec::new());
        return act(Action::StopForRestart { epoch }, reason);
    }
    if let Some(verdict) = restart::stop(view, epoch_state, primary) {
        return verdict;
    }
    if let Some(request) = reload_request(view) {
        return act(
            Action::Reload { request },
            Reason::OnRequest("reload".to_owned()),
        );
    }
    idle(Reason::Serving(epoch))
}

/// Drains the primary for a switchover, or cancels the drain.
fn switchover_step(view: &MemberView) -> Option<MemberVerdict> {
    let wanted = view
        .state
        .moving_request()
        .filter(|request| matches!(request.kind, RequestKind::Switchover { .. }))
        .and_then(|request| match &request.step {
            Step::Drain { to } => Some((request.id.clone(), to.clone())),
            // A drained primary keeps clients out, but the primary that results from the switchover
            // must not start draining.
            Step::Moving { to } => view
                .drained
                .is_some()
                .then(|| (request.id.clone(), to.clone())),
            Step::Accepted | Step::Prepare { .. } | Step::Rolling { .. } | Step::Ended(_) => None,
        });
    match (wanted, view.drained) {
        (Some((id, to)), Some((done, _))) if id == *done && to != *view.me => {
            Some(idle(Reason::Drain(to)))
        }
        (Some((request, to)), _) if to != *view.me => Some(act(
            Action::Drain {
                request,
                to: to.clone(),
            },
            Reason::Drain(to),
        )),
        (_, Some(_)) => Some(act(Action::Undrain, Reason::Undrain)),
        (Some(_) | None, None) => None,
    }
}

/// The oldest open reload request, unless it is already done. Requests run one at a time, as on a
/// standby.
fn reload_request(view: &MemberView) -> Option<RequestId> {
    view.state
        .open_requests()
        .into_iter()
        .find(
            |request| matches!(&request.kind, RequestKind::Reload { member } if member == view.me),
        )
        .filter(|request| view.done_request != Some(&request.id))
        .map(|request| request.id.clone())
}
