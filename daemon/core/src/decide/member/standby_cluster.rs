//! A member's steps in a standby cluster.

use crate::model::cluster::view::MemberView;
use crate::model::replication::standby_cluster::RemotePrimary;
use crate::model::{Epoch, EpochState, Incarnation, Lsn, MemberName, Phase, TimelineId};

use super::rejoin;
use super::{Action, MemberVerdict, act, idle};
use crate::decide::reason::Reason;

/// Bootstraps a standby cluster by cloning the remote primary.
pub fn bootstrap_clone(view: &MemberView) -> Option<MemberVerdict> {
    view.state.settings.standby_cluster.as_ref()?;
    let from = RemotePrimary::name();
    let clone = Action::Clone {
        from: from.clone(),
        epoch: Epoch::NONE,
        request: None,
        in_place: None,
    };
    Some(act(
        clone,
        Reason::Clone(from, "no data directory".to_owned()),
    ))
}

/// The next action of a member of a standby cluster. It follows the standby leader as if that were
/// the primary, and the standby leader follows the remote primary.
pub fn follow(view: &MemberView) -> Option<MemberVerdict> {
    view.state.settings.standby_cluster.as_ref()?;
    let Some(leader) = &view.state.standby_leader else {
        return Some(idle(Reason::NoPrimaryYet));
    };
    let holder = if leader == view.me {
        RemotePrimary::name()
    } else {
        leader.clone()
    };
    // The persisted `min_epoch` still applies, and no epoch is granted in a standby cluster.
    let epoch = view.state.epoch().max(view.durable.min_epoch);
    let epoch_state = synthetic_epoch(epoch, holder, view.state.ledger.base);
    Some(rejoin::follow(view, &epoch_state))
}

/// A synthetic epoch that was never granted, so that the normal rejoin logic can follow `holder`.
fn synthetic_epoch(epoch: Epoch, holder: MemberName, timeline: TimelineId) -> EpochState {
    EpochState {
        epoch,
        holder,
        incarnation: Incarnation(0),
        timeline,
        start: Lsn::ZERO,
        phase: Phase::Granted,
        fork: Some(Lsn::ZERO),
        is_activated: true,
        reason: String::new(),
        ended_because: None,
    }
}
