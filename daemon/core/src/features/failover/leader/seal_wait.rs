//! How long a failover waits for members that have not sealed yet.

use std::time::Duration;

use super::fast_forward::source_at;
use super::grant::is_released;
use crate::base::durability::Mode;
use crate::base::{Cause, MemberName, PostgresStatus};
use crate::cluster::reason::Reason;
use crate::cluster::view::ClusterView;
use crate::features::failover::candidates::candidate::{
    Assessment, holder_is_unfit, prefers_running,
};
use crate::features::failover::candidates::rollback;
use crate::features::failover::limitations::Limitations;
use crate::features::planned_work::leader::requests::requested_target;

/// Multiplier on `seal_patience` when waiting for the requested target of a switchover.
///
/// Measured on a host overloaded fourfold: sealing took 1.2 to 1.5 s, and with a 1 s timeout two of
/// three switchovers went to another member.
const TARGET_SEAL_TIMEOUT_FACTOR: u32 = 3;

/// How long a fully caught-up candidate waits for its future synchronous standbys to seal.
///
/// Measured: a running standby seals 60 to 90 ms after the epoch ends, while adding it later takes
/// two sync quorum changes and 150 to 300 ms.
const SYNC_STANDBY_SEAL_TIMEOUT: Duration = Duration::from_millis(400);

/// Whether to wait for more seals. Waiting is free until the old lease expires; after that it is
/// limited by `seal_patience`.
pub(super) fn must_wait_for_seals(
    view: &ClusterView,
    assessment: &Assessment,
    forced: Option<&MemberName>,
) -> Option<Reason> {
    if forced.is_some_and(|name| assessment.sealed.iter().any(|seal| seal.member == *name)) {
        return None;
    }
    if let Some(silent) = rollback::awaited_reports(view) {
        return Some(Reason::Sealing(silent));
    }
    let longest = view.state.settings.seal_patience() * TARGET_SEAL_TIMEOUT_FACTOR;
    if view.ended_age < longest
        && let Some(fetching) =
            pending_fast_forward(view, assessment).or_else(|| starting_source(view, assessment))
    {
        return Some(fetching);
    }
    // A newly elected leader does not have every member's report yet.
    if view.leading_for < view.fresh_within()
        && let Some(wanted) = requested_target(view).filter(|name| view.fresh(name).is_none())
    {
        return Some(Reason::Sealing(vec![wanted]));
    }
    if assessment.unsealed.is_empty() {
        return None;
    }
    // No member can have more WAL than the former primary, so a candidate that has reached that
    // position need not wait for the other seals.
    let former_end = assessment
        .former_end
        .filter(|_| holder_is_unfit(view).is_none());
    let accepts_stopped = !prefers_running(view);
    let may_be_outranked = |member: &MemberName| {
        let severity = |member| Limitations::of(view, member).severity();
        requested_target(view).is_none()
            && assessment.unsealed.iter().any(|other| {
                view.state.never_promoted(other).is_none() && severity(other) < severity(member)
            })
    };
    let is_caught_up = former_end.is_some_and(|end| {
        assessment.candidates.iter().any(|candidate| {
            candidate.position >= end
                && (candidate.seal.is_running || accepts_stopped)
                && !view.is_corrupt(&candidate.seal.member)
                && !may_be_outranked(&candidate.seal.member)
        }) && requested_target(view).is_none_or(|wanted| {
            assessment
                .candidates
                .iter()
                .any(|candidate| candidate.seal.member == wanted)
        })
    });
    if is_caught_up
        && (has_sync_standbys(view, assessment) || view.ended_age >= SYNC_STANDBY_SEAL_TIMEOUT)
    {
        return None;
    }
    let mut timeout = view.state.settings.seal_patience();
    // The requested target is reachable. Wait longer for it, because promoting another member would
    // fail the switchover.
    if requested_target(view).is_some_and(|wanted| assessment.unsealed.contains(&wanted)) {
        timeout *= TARGET_SEAL_TIMEOUT_FACTOR;
    }
    let is_over = view.ended_age >= timeout && (view.lease_waited_out || is_released(view));
    (!is_over).then(|| Reason::Sealing(assessment.unsealed.clone()))
}

/// Waits for a candidate that is fast-forwarding and has no seal in the meantime. Its source is
/// only a last resort, so no other member is chosen until the candidate finishes or becomes
/// unreachable.
fn pending_fast_forward(view: &ClusterView, assessment: &Assessment) -> Option<Reason> {
    let wanted = view.state.fast_forward.as_ref()?;
    let is_sealed = assessment
        .sealed
        .iter()
        .any(|seal| seal.member == wanted.member);
    let is_in_progress = wanted.target == view.state.epoch().next()
        && !is_sealed
        && view.fresh(&wanted.member)?.incarnation == Some(wanted.incarnation);
    is_in_progress.then(|| Reason::FastForward(wanted.member.clone(), wanted.from.clone()))
}

/// Waits for the former primary to start in recovery if the target of a switchover lacks WAL that
/// only it has. PostgreSQL writes some records by itself, also after the drain, and promoting the
/// former primary again for those would fail the switchover.
fn starting_source(view: &ClusterView, assessment: &Assessment) -> Option<Reason> {
    let epoch = view.state.own_epoch_state()?;
    let is_switchover = epoch.ended_because == Some(Cause::Switchover);
    // There is no fast-forward in `async` mode.
    if !is_switchover || view.state.settings.mode == Mode::Async {
        return None;
    }
    let (wanted, end) = (requested_target(view)?, assessment.former_end?);
    let mut candidates = assessment.candidates.iter();
    let target = candidates.find(|candidate| candidate.seal.member == wanted)?;
    let has_source = source_at(view, assessment, target, end).is_some();
    (target.position < end && assessment.best == Some(end) && !has_source)
        .then(|| Reason::Sealing(vec![epoch.holder.clone()]))
}

/// Whether enough future synchronous standbys have sealed. The first sync quorum lists only sealed
/// members, and adding one later takes two more changes.
fn has_sync_standbys(view: &ClusterView, assessment: &Assessment) -> bool {
    let Some(chosen) = assessment.candidates.first() else {
        return true;
    };
    let wanted = view.state.settings.wanted_k() as usize;
    let is_standby = |name: &MemberName| {
        let report = view.fresh(name);
        *name != chosen.seal.member
            && view.state.sync_priority(name) > 0
            && report.is_some_and(|report| matches!(report.postgres, PostgresStatus::Standby(_)))
    };
    let sealed = assessment
        .sealed
        .iter()
        .filter(|seal| is_standby(&seal.member));
    sealed.count() >= wanted || !assessment.unsealed.iter().any(is_standby)
}
