//! The target of a forced failover first takes the WAL that only the archive has.
//!
//! That is safe for the same reason as a fast-forward: the WAL is part of the cluster's history, and
//! the leader waits for the new seal.

use crate::base::{Epoch, MemberName, RequestId};
use crate::cluster::action::{Action, MemberVerdict, act};
use crate::cluster::reason::Reason;
use crate::cluster::report::Health;
use crate::cluster::state::ClusterState;
use crate::cluster::view::MemberView;
use crate::features::planned_work::state::request::{RequestKind, Step};

/// The forced failover for which `member` has yet to read the archive. `done` is the last request that
/// it has carried out.
pub fn pending<'a>(
    state: &'a ClusterState,
    member: &MemberName,
    health: &Health,
    done: Option<&RequestId>,
) -> Option<&'a RequestId> {
    // The former primary has all that it archived.
    let is_behind = state
        .own_epoch_state()
        .is_some_and(|it| it.holder != *member);
    if !is_behind || !health.failover.reads_archive || state.granted().is_some() {
        return None;
    }
    let request = state.requests.values().find(|request| {
        matches!((&request.kind, &request.step), (RequestKind::Failover { to }, Step::Moving { .. }) if to == member)
    })?;
    Some(&request.id).filter(|id| Some(*id) != done)
}

pub(super) fn fetch(view: &MemberView, target: Epoch) -> Option<MemberVerdict> {
    view.seal.filter(|seal| seal.target == target)?;
    let request = pending(view.state, view.me, view.health, view.done_request)?.clone();
    Some(act(
        Action::FetchArchivedWal { request, target },
        Reason::FetchArchivedWal(view.me.clone()),
    ))
}
