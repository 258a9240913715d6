//! Cascading replication: a standby streams from its `replicatefrom` member while that member can
//! supply WAL, and from the primary otherwise.

use std::time::Duration;

use crate::base::postgres::Standby;
use crate::base::{EpochState, MemberName, PostgresStatus};
use crate::cluster::action::{Action, MemberVerdict, WalFrom, act};
use crate::cluster::reason::Reason;
use crate::cluster::view::MemberView;
use crate::features::replication::upstream;

/// How long a cascading upstream may send nothing before the standby falls back to the primary.
/// Longer than a restart of the upstream.
const UPSTREAM_TIMEOUT: Duration = Duration::from_secs(5);

/// Older reports are not used to follow the replication chain.
const MAX_REPORT_AGE: Duration = Duration::from_secs(2);

/// Whether `upstream` is the primary or this member's configured `replicatefrom` source.
pub fn is_source(view: &MemberView, epoch_state: &EpochState, upstream: &MemberName) -> bool {
    *upstream == epoch_state.holder
        || upstream::upstream(view.state, view.me).as_ref() == Some(upstream)
}

/// The member to stream from now.
pub fn source(view: &MemberView, epoch_state: &EpochState) -> MemberName {
    let is_usable = |named: &MemberName| {
        view.failed_upstream != Some(named)
            && leads_to_primary(view, epoch_state, named) == Some(true)
    };
    let named = upstream::upstream(view.state, view.me);
    named
        .filter(is_usable)
        .unwrap_or_else(|| epoch_state.holder.clone())
}

/// Whether the replication chain from `from` ends at the primary, according to the latest reports.
/// `None` if that is unknown.
fn leads_to_primary(
    view: &MemberView,
    epoch_state: &EpochState,
    from: &MemberName,
) -> Option<bool> {
    let mut hop = from;
    for _ in 0..=view.reports.len() {
        if *hop == epoch_state.holder || hop == view.me {
            return Some(hop != view.me);
        }
        let seen = view
            .reports
            .get(hop)
            .filter(|seen| seen.age < MAX_REPORT_AGE)?;
        let PostgresStatus::Standby(standby) = &seen.report.postgres else {
            return None;
        };
        let receiver = standby
            .receiver
            .as_ref()
            .filter(|receiver| receiver.is_streaming);
        let follows = standby.follows.as_ref();
        let follows = follows.filter(|_| receiver.is_some() || standby.is_archive_only);
        hop = &follows
            .filter(|upstream| upstream.epoch == epoch_state.epoch)?
            .member;
    }
    Some(false)
}

/// Changes the upstream within an epoch. Both sources have the primary's history, so no divergence
/// check is needed in between.
pub fn change(
    view: &MemberView,
    epoch_state: &EpochState,
    standby: &Standby,
) -> Option<MemberVerdict> {
    let current = &standby.follows.as_ref()?.member;
    let is_streaming = standby
        .receiver
        .as_ref()
        .is_some_and(|receiver| receiver.is_streaming);
    let wanted = source(view, epoch_state);
    if *current == wanted {
        let unattached_for = standby.unattached_for_ms.map(Duration::from_millis);
        let has_timed_out = *current != epoch_state.holder
            && unattached_for.is_some_and(|elapsed| elapsed >= UPSTREAM_TIMEOUT);
        let leave = || {
            attach(
                &epoch_state.holder,
                epoch_state,
                Reason::LeavesSource(current.clone()),
            )
        };
        return has_timed_out.then(leave);
    }
    // Keep an upstream that is streaming, even if its reports are stale.
    let is_good = is_streaming
        && *current != epoch_state.holder
        && is_source(view, epoch_state, current)
        && leads_to_primary(view, epoch_state, current) != Some(false);
    let follow = || Reason::Follow(wanted.clone(), epoch_state.epoch);
    (!is_good).then(|| attach(&wanted, epoch_state, follow()))
}

fn attach(to: &MemberName, epoch_state: &EpochState, reason: Reason) -> MemberVerdict {
    let action = Action::Attach {
        to: to.clone(),
        epoch: epoch_state.epoch,
        from: WalFrom::Primary,
    };
    act(action, reason)
}
