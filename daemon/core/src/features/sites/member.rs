//! A member's steps in a standby cluster.

use std::time::Duration;

use super::diverged;
use crate::base::remote_primary::{REMOTE, RemotePrimary};
use crate::base::{
    Cause, Epoch, EpochState, Incarnation, Lsn, MemberName, Phase, PostgresStatus, TimelineId,
};
use crate::cluster::action::{Action, MemberVerdict, WalFrom, act, idle};
use crate::cluster::command::Command;
use crate::cluster::reason::Reason;
use crate::cluster::view::{Marker, MemberView};
use crate::features::failover::member::seal;
use crate::features::planned_work::state::request::RequestOutcome;
use crate::features::replication::member::rejoin;

/// How long a member may take to reach the standby leader's timeline before the histories are
/// compared.
const TIMELINE_SWITCH_TIMEOUT: Duration = Duration::from_secs(3);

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
    if view.state.site.is_frozen() {
        return Some(seal::seal(view, view.state.epoch().next()));
    }
    let Some(epoch_state) = upstream(view) else {
        return Some(idle(Reason::NoPrimaryYet));
    };
    let verdict = diverged::replace(view, &epoch_state)
        .or_else(|| replay_archive(view, &epoch_state))
        .or_else(|| compare_again(view, &epoch_state))
        .unwrap_or_else(|| rejoin::follow(view, &epoch_state));
    Some(review(view, verdict))
}

/// The next action for a data directory that has a marker, if there is an upstream to clone.
pub fn interrupted(view: &MemberView, marker: Marker) -> Option<MemberVerdict> {
    let epoch_state = upstream(view)?;
    let verdict = rejoin::interrupted(view, marker, Some(&epoch_state));
    Some(review(view, verdict))
}

/// What this member follows, if this is a standby cluster with a standby leader.
pub fn upstream(view: &MemberView) -> Option<EpochState> {
    let leader = view.state.current_standby_leader()?;
    let holder = if leader == view.me {
        RemotePrimary::name()
    } else {
        leader.clone()
    };
    // The persisted `min_epoch` still applies. It is at most the next epoch, so the member can seal
    // for that epoch again however often it follows in between.
    let epoch = view.state.epoch().max(view.durable.min_epoch);
    Some(synthetic_epoch(epoch, holder, view.state.ledger.base))
}

/// Holds back an attach or a clone that a conflict with the upstream, or a handoff, forbids. Both
/// actions compare the histories first, so they also serve to repeat the comparison.
pub fn review(view: &MemberView, verdict: MemberVerdict) -> MemberVerdict {
    let (clones_remote, request) = match &verdict.action {
        Action::Attach { .. } => (false, None),
        Action::Clone { from, request, .. } => (from.as_str() == REMOTE, request.clone()),
        _ => return verdict,
    };
    if clones_remote && view.state.site.confirmation().is_some() {
        let text = "no data is copied from the other site".to_owned();
        return idle(Reason::Handoff(text));
    }
    match (diverged::obstacle(view), request) {
        (None, _) => verdict,
        (Some(Reason::SourceRefused(why)), Some(id)) => {
            let outcome = RequestOutcome::Failed { why: why.clone() };
            let end = Command::End { id, outcome };
            act(Action::Submit(Box::new(end)), Reason::RequestFailed(why))
        }
        // An operator may replace the data of a member other than the standby leader.
        (Some(_), Some(_)) if !clones_remote => verdict,
        (Some(reason), _) if diverged::is_check_due(view) => act(verdict.action, reason),
        (Some(reason), _) => idle(reason),
    }
}

/// In a handoff, a standby leader that cannot stream reads only the upstream archive. PostgreSQL
/// would otherwise wait for a connection to each lost server whenever the archive ends.
fn replay_archive(view: &MemberView, epoch_state: &EpochState) -> Option<MemberVerdict> {
    view.state.site.confirmation()?;
    let PostgresStatus::Standby(standby) = view.postgres else {
        return None;
    };
    let follows = standby.follows.as_ref()?;
    if follows.member != epoch_state.holder || follows.member.as_str() != REMOTE {
        return None;
    }
    let reason = Reason::NeedsArchive("a handoff is in progress".to_owned());
    if standby.is_archive_only {
        return (!standby.has_low_parameter).then(|| idle(reason));
    }
    let attach = Action::Attach {
        to: epoch_state.holder.clone(),
        epoch: epoch_state.epoch,
        from: WalFrom::Archive,
    };
    (standby.archive_silent_for_ms.is_some() && standby.unattached_for_ms.is_some())
        .then(|| act(attach, reason))
}

/// Detaches a member that does not reach the standby leader's timeline, so that a divergence is found
/// without waiting for [`rejoin::WAL_GAP_TIMEOUT`].
fn compare_again(view: &MemberView, epoch_state: &EpochState) -> Option<MemberVerdict> {
    let PostgresStatus::Standby(standby) = view.postgres else {
        return None;
    };
    let has_timed_out =
        Duration::from_millis(standby.unattached_for_ms?) >= TIMELINE_SWITCH_TIMEOUT;
    let is_left_behind = diverged::leader_timeline(view)? != standby.timeline;
    let epoch = epoch_state.epoch;
    (has_timed_out && is_left_behind && standby.at_end_of_wal && standby.follows.is_some())
        .then(|| act(Action::Detach { epoch }, Reason::StopReceiving(epoch)))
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
        reason: Cause::FirstPrimary,
        ended_because: None,
    }
}
