//! The primary's side of fencing: whether to keep renewing the lease.

use super::storage::cannot_write;
use crate::base::{Epoch, EpochState, PostgresStatus};
use crate::cluster::view::MemberView;
use crate::features::planned_work::member::restart::STARTING_PRIMARY;

/// The epoch granted to this member's current incarnation, according to the local cluster state.
pub fn held_epoch<'a>(view: &MemberView<'a>) -> Option<&'a EpochState> {
    view.state.granted().filter(|epoch_state| {
        epoch_state.holder == *view.me && Some(epoch_state.incarnation) == view.durable.incarnation
    })
}

/// The epoch whose lease should be renewed, if any.
///
/// Renewal stops when the PostgreSQL that used the grant is gone, or its storage does not accept
/// writes.
pub fn wants_renewal(view: &MemberView) -> Option<Epoch> {
    if !view.state_is_current || view.durable.used > view.state.epoch() {
        // The daemon has just restarted. Keep renewing the epoch that the guard was last armed for;
        // the leader refuses if it has ended.
        let used = view.durable.used;
        let is_alive = view.set.armed == Some(used) && !view.set.is_empty;
        return (is_alive && cannot_write(view).is_none()).then_some(used);
    }
    let epoch_state = held_epoch(view)?;
    if view.durable.min_epoch > epoch_state.epoch || view.durable.used > epoch_state.epoch {
        return None;
    }
    if cannot_write(view).is_some() {
        return None;
    }
    if view.durable.used < epoch_state.epoch {
        return Some(epoch_state.epoch);
    }
    // The grant is used: renew only while the PostgreSQL that used it is running.
    let is_alive = match view.postgres {
        PostgresStatus::Primary(_)
        | PostgresStatus::Standby(_)
        | PostgresStatus::Unknown { .. }
        | PostgresStatus::Unresponsive { .. }
        | PostgresStatus::Starting { .. } => !view.set.is_empty,
        // A planned shutdown keeps the lease until its shutdown checkpoint is written.
        PostgresStatus::Stopping => {
            let is_planned = view.health.membership.is_leaving
                || view.busy.is_some_and(|busy| busy.with == "stop");
            is_planned && !view.set.is_empty
        }
        // A start as the primary uses the grant before the postmaster exists.
        PostgresStatus::Stopped(_) => view.busy.is_some_and(|it| it.with == STARTING_PRIMARY),
        PostgresStatus::Empty | PostgresStatus::Unusable { .. } => false,
    };
    is_alive.then_some(epoch_state.epoch)
}
