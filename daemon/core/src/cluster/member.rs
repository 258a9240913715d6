//! Decisions of a member: compares the cluster state with the local PostgreSQL and returns one
//! action. Evaluated several times a second and on every event.

use super::action::{Action, MemberVerdict, act, idle};
use super::reason::Reason;
use super::view::MemberView;
use crate::base::{Cause, Epoch, EpochState, Phase, PostgresStatus};
use crate::features::failover::member::fencing::held_epoch;
use crate::features::failover::member::holder::{as_holder, release_grant, release_revoked};
use crate::features::failover::member::storage::cannot_write;
use crate::features::failover::member::{quarantine, seal, volumes};
use crate::features::planned_work::member::{requests, shutdown};
use crate::features::replication::member::rejoin;
use crate::features::{restore, sites, upgrade};

/// Decides this member's next action.
pub fn decide_member(view: &MemberView) -> MemberVerdict {
    let verdict = shutdown::review(view, volumes::review(view, next_step(view)));
    if view.health.membership.is_leaving && verdict.action.starts_work() {
        return idle(Reason::OnRequest(
            "this member was asked to leave".to_owned(),
        ));
    }
    restore::member::clean_up(view, &verdict)
        .or_else(|| requests::fail_restart(view, &verdict))
        .unwrap_or(verdict)
}

fn next_step(view: &MemberView) -> MemberVerdict {
    if view.is_witness {
        return idle(Reason::Witness);
    }
    if !view.state_is_current || view.durable.used > view.state.epoch() {
        return suspended(view).unwrap_or_else(|| with_stale_state(view));
    }
    if let Some(verdict) = suspended(view) {
        return superseded(view).unwrap_or(verdict);
    }
    if let Some(verdict) = must_stop(view).or_else(|| superseded(view)) {
        return verdict;
    }
    if let Some(epoch) = stale_armed_epoch(view) {
        let why = "its processes belong to an epoch that has ended".to_owned();
        return act(Action::Fence { why }, Reason::Revoked(epoch));
    }
    if let Some(busy) = view.busy {
        return idle(Reason::Busy(busy.with.clone()));
    }
    if view.state.identity.is_none() {
        return idle(Reason::NotFormed);
    }
    if view.set.has_foreign {
        return act(Action::KillForeign, Reason::ForeignProcess);
    }
    if let Some(verdict) =
        upgrade::member::member_step(view).or_else(|| restore::member::member_step(view))
    {
        return verdict;
    }
    if let Some(marker) = view.durable.marker {
        return match quarantine::unreleased(view) {
            Some(epoch_state) => release_grant(
                view,
                epoch_state.epoch,
                Cause::from_text("its data directory cannot be used"),
            ),
            None => sites::member::interrupted(view, marker)
                .unwrap_or_else(|| rejoin::interrupted(view, marker, view.state.followable())),
        };
    }
    if view.state.system_identifier.is_none() {
        return bootstrap(view);
    }
    if let Some(why) = quarantine::foreign_database(view) {
        return with_foreign_database(view, why);
    }
    if let Some(why) = quarantine::unauthorized_promotion(view) {
        let (why, reason) = (why.to_owned(), Reason::Strayed(why.to_owned()));
        return act(Action::Quarantine { why }, reason);
    }
    if let Some((end, reached)) = quarantine::rolled_back(view) {
        return act(Action::Adopt, Reason::RolledBack(end, reached));
    }
    let is_held = view.state.granted().is_some() || quarantine::unreleased(view).is_some();
    if !is_held && let Some(verdict) = sites::member::follow(view) {
        return verdict;
    }
    let Some(epoch_state) = &view.state.latest_epoch else {
        return seal::seal(view, Epoch::NONE.next());
    };
    let is_holder = epoch_state.holder == *view.me;
    match epoch_state.phase {
        Phase::Granted if is_holder => as_holder(view, epoch_state),
        Phase::Granted if epoch_state.fork.is_some() => rejoin::follow(view, epoch_state),
        // Another member is granted but not promoted yet: stay sealed for that epoch.
        Phase::Granted => seal::seal(view, epoch_state.epoch),
        Phase::Revoked if is_holder => release_revoked(view, epoch_state),
        Phase::Revoked | Phase::Released => seal::seal(view, epoch_state.epoch.next()),
    }
}

/// The epoch that the guard is armed for, if this member no longer holds it.
///
/// A promotion that was requested may still complete, however long PostgreSQL has been
/// unresponsive, so `min_epoch` must not be raised until those processes are gone. After a clock
/// jump the guard may not have killed them yet.
fn stale_armed_epoch(view: &MemberView) -> Option<Epoch> {
    let armed = view.set.armed?;
    let is_own =
        |epoch_state: &&EpochState| epoch_state.holder == *view.me && epoch_state.epoch == armed;
    // This member's own revoked epoch is released through the normal steps.
    match view.state.latest_epoch.as_ref().filter(is_own) {
        Some(_) => None,
        None => Some(armed),
    }
}

/// Leaves a server without a lease to the guard, which suspends it, unless its epoch is known to have
/// ended. The member's own state never resumes it: only a confirmed renewal does.
fn suspended(view: &MemberView) -> Option<MemberVerdict> {
    let epoch = view.set.armed.filter(|_| view.set.suspends)?;
    let is_expiring = matches!(view.postgres, PostgresStatus::Primary(_))
        && !view.holder.may_serve(epoch, view.now, &view.times);
    if !view.set.is_suspended && !is_expiring {
        return None;
    }
    let fence = |why: &str, reason| {
        act(
            Action::Fence {
                why: why.to_owned(),
            },
            reason,
        )
    };
    let has_ended =
        view.state.epoch() >= epoch && held_epoch(view).is_none_or(|held| held.epoch != epoch);
    Some(if has_ended {
        fence("the epoch was revoked", Reason::Revoked(epoch))
    } else if view.holder.is_dropped(epoch) {
        fence("the lease has run out", Reason::LeaseLost(epoch))
    } else {
        idle(Reason::Suspended(epoch))
    })
}

/// The daemon has just restarted and its cluster state may be stale, so it only enforces the lease.
fn with_stale_state(view: &MemberView) -> MemberVerdict {
    let PostgresStatus::Primary(_) = view.postgres else {
        return idle(Reason::NotCurrent);
    };
    let epoch = view.durable.used;
    if !view.holder.may_serve(epoch, view.now, &view.times) {
        let why = "the lease has run out".to_owned();
        return act(Action::Fence { why }, Reason::LeaseLost(epoch));
    }
    idle(Reason::NotCurrent)
}

/// Kills a PostgreSQL that runs as primary without the right to. This takes precedence over
/// everything else, including a long-running operation.
fn must_stop(view: &MemberView) -> Option<MemberVerdict> {
    let PostgresStatus::Primary(primary) = view.postgres else {
        return None;
    };
    if let Some(why) = quarantine::unauthorized_promotion(view) {
        let why = why.to_owned();
        return Some(act(Action::Quarantine { why }, Reason::PrimaryWithoutGrant));
    }
    let fence = |why: &str, reason| {
        Some(act(
            Action::Fence {
                why: why.to_owned(),
            },
            reason,
        ))
    };
    let Some(epoch_state) = held_epoch(view) else {
        return match &view.state.latest_epoch {
            Some(epoch_state) if epoch_state.holder == *view.me => {
                fence("the epoch was revoked", Reason::Revoked(epoch_state.epoch))
            }
            Some(_) | None => fence(
                "out of recovery without a grant",
                Reason::PrimaryWithoutGrant,
            ),
        };
    };
    if view.durable.used != epoch_state.epoch || primary.timeline != epoch_state.timeline {
        return fence(
            "out of recovery without this grant",
            Reason::PrimaryWithoutGrant,
        );
    }
    if !view
        .holder
        .may_serve(epoch_state.epoch, view.now, &view.times)
    {
        return fence(
            "the lease has run out",
            Reason::LeaseLost(epoch_state.epoch),
        );
    }
    cannot_write(view)
        .and_then(|failure| fence(&failure.cause(), Reason::CannotWrite(failure.details())))
}

/// Kills the primary of a site that the other site has replaced. Each further commit would be lost,
/// so it waits for no hook, checkpoint or operation in progress.
fn superseded(view: &MemberView) -> Option<MemberVerdict> {
    let (state, epoch) = (view.state, held_epoch(view)?.epoch);
    let is_superseded = state.settings.standby_cluster.is_some()
        && state.site.pairing.is_some()
        && !state.site.owns_term();
    let may_write = view.set.is_suspended
        || matches!(
            view.postgres,
            PostgresStatus::Primary(_) | PostgresStatus::Unresponsive { .. }
        );
    (is_superseded && may_write).then(|| {
        let why = Cause::DemoteCluster.to_string();
        let reason = Reason::ReleaseGrant(epoch, "the other site was promoted".to_owned());
        act(Action::Fence { why }, reason)
    })
}

/// The data directory holds a foreign database, which is replaced only on request.
fn with_foreign_database(view: &MemberView, why: String) -> MemberVerdict {
    if let Some(epoch_state) = quarantine::unreleased(view) {
        return release_grant(view, epoch_state.epoch, Cause::from_text(&why));
    }
    if !view.set.is_empty {
        return act(Action::Fence { why: why.clone() }, Reason::Unusable(why));
    }
    let upstream = sites::member::upstream(view);
    let followed = upstream.as_ref().or(view.state.followable());
    let epoch_state = followed.filter(|epoch_state| view.durable.min_epoch <= epoch_state.epoch);
    epoch_state
        .and_then(|epoch_state| requests::reinit(view, epoch_state))
        .map(|verdict| sites::member::review(view, verdict))
        .unwrap_or_else(|| idle(Reason::Unusable(why)))
}

fn bootstrap(view: &MemberView) -> MemberVerdict {
    if view.state.initializer.as_ref() != Some(view.me) {
        return idle(Reason::NoPrimaryYet);
    }
    match view.postgres {
        PostgresStatus::Empty => sites::member::bootstrap_clone(view)
            .unwrap_or_else(|| act(Action::Initdb, Reason::RunInitdb)),
        PostgresStatus::Stopped(_) if view.durable.incarnation.is_none() => {
            act(Action::Adopt, Reason::AdoptData)
        }
        PostgresStatus::Unusable { why, .. } => idle(Reason::Unusable(why.clone())),
        PostgresStatus::Unknown { .. }
        | PostgresStatus::Stopped(_)
        | PostgresStatus::Starting { .. }
        | PostgresStatus::Standby(_)
        | PostgresStatus::Primary(_)
        | PostgresStatus::Unresponsive { .. }
        | PostgresStatus::Stopping => idle(Reason::NoPrimaryYet),
    }
}
