//! Falls back to another candidate when a member cannot be promoted soon.
//!
//! Leaving a seal out of a grant is always safe: it is the same as not having received it. If the
//! other seals block every live sync quorum, WAL that only this member has was never acknowledged.

use std::time::Duration;

use crate::change::Command;
use crate::model::cluster::member::SealReport;
use crate::model::cluster::view::ClusterView;
use crate::model::replication::sync_quorum::missing_seals;
use crate::model::settings::Mode;
use crate::model::{EpochState, MemberReport, PostgresStatus, RequestKind};

use super::candidate::{Assessment, collect_seals, rank_candidates};
use crate::decide::leader::{Verdict, propose};
use crate::decide::reason::Reason;
use crate::decide::sync::quorum_change::REPLICATION_LOST;

/// The recorded cause for revoking an epoch whose holder was not promoted in time.
pub const PROMOTION_STALLED: &str = "promotion-stalled";

/// The deadline when falling back has a cost: an operator chose the member, `async` mode would lose
/// commits, or the promotion itself has begun. Equal to the default of Patroni's
/// `primary_start_timeout`.
const EXTENDED_DEADLINE: Duration = Duration::from_secs(300);

/// Leader rule: revokes a grant whose holder is late, if another member is ready.
pub fn promotion_stalled(view: &ClusterView) -> Verdict {
    let Some(epoch_state) = view
        .state
        .granted()
        .filter(|epoch_state| epoch_state.fork.is_none())
    else {
        return Verdict::Pass;
    };
    let Some(report) = view.fresh(&epoch_state.holder) else {
        return Verdict::Pass;
    };
    let age = view.grant_age.unwrap_or(view.leading_for);
    if view.state.pause.is_some() || age < deadline(view, epoch_state, report) {
        return Verdict::Pass;
    }
    let all = collect_seals(view, epoch_state.epoch);
    let others = without(view, &all, |seal| {
        (seal.member == epoch_state.holder).then_some(NOT_IN_TIME)
    });
    let next = others.as_ref().and_then(|others| others.candidates.first());
    let is_last_resort = age >= EXTENDED_DEADLINE || !report.not_promotable.is_empty();
    let next = next.filter(|next| is_last_resort || !view.is_corrupt(&next.seal.member));
    if !next.is_some_and(|next| next.seal.is_running && !next.is_replay_blocked) {
        return Verdict::Pass;
    }
    propose(
        Command::Revoke {
            epoch: epoch_state.epoch,
            reason: PROMOTION_STALLED.to_owned(),
        },
        Reason::PromotionStalled(epoch_state.holder.clone()),
    )
}

const NOT_IN_TIME: &str = "was not promoted in time";

fn deadline(view: &ClusterView, epoch_state: &EpochState, report: &MemberReport) -> Duration {
    let is_unused = report.used < epoch_state.epoch;
    if is_unused && !report.not_promotable.is_empty() {
        return Duration::ZERO;
    }
    let is_recovered =
        matches!(&report.postgres, PostgresStatus::Standby(standby) if standby.at_end_of_wal);
    let is_requested = RequestKind::MOVING_VERBS.contains(&epoch_state.reason.as_str())
        || view.state.moving_request().is_some();
    if is_unused && !is_recovered && !is_requested && view.state.settings.mode != Mode::Async {
        view.times.lease / 2
    } else {
        EXTENDED_DEADLINE
    }
}

/// Why the holder of the ended epoch is granted again only as a last resort.
pub(crate) fn holder_is_unfit(view: &ClusterView) -> Option<&'static str> {
    let epoch = view.state.own_epoch_state()?;
    match epoch.ended_because.as_deref()? {
        // A WAL record written after the drain must not make it the best candidate again.
        "switchover" if view.is_corrupt(&epoch.holder) => Some("has corrupt data"),
        REPLICATION_LOST => Some("lost replication to its standbys"),
        PROMOTION_STALLED => Some(NOT_IN_TIME),
        _ => None,
    }
}

/// Whether a running standby is preferred to a member that has more WAL but must recover first. Not
/// in a planned operation or in `async` mode, which also preserve commits that did not wait for a
/// standby.
pub(crate) fn prefers_running(view: &ClusterView) -> bool {
    let cause = view.state.own_epoch_state();
    let cause = cause.and_then(|epoch_state| epoch_state.ended_because.as_deref());
    view.state.settings.mode != Mode::Async
        && view.state.pause.is_none()
        && view.state.moving_request().is_none()
        && cause.is_some_and(|cause| !RequestKind::MOVING_VERBS.contains(&cause))
}

/// The assessment without the members that should be skipped, if it still has a safe candidate.
pub(crate) fn without_unfit(view: &ClusterView, all: &Assessment) -> Option<Assessment> {
    let holder = &view.state.own_epoch_state()?.holder;
    let unfit = |seal: &SealReport| holder_is_unfit(view).filter(|_| seal.member == *holder);
    // Crash recovery of an intact copy is better than promoting a corrupt one.
    let is_ready = |seal: &SealReport| {
        seal.is_running
            && !view.is_corrupt(&seal.member)
            && view.state.never_promoted(&seal.member).is_none()
    };
    let recovering = |seal: &SealReport| {
        let report = view.fresh(&seal.member);
        let is_failing = report.is_some_and(|report| !report.not_promotable.is_empty());
        let has_better = view.is_corrupt(&seal.member) || all.sealed.iter().any(is_ready);
        (!seal.is_running && (is_failing || prefers_running(view) && has_better))
            .then_some("has not finished recovery")
    };
    without(view, all, |seal| unfit(seal).or_else(|| recovering(seal)))
        .or_else(|| without(view, all, unfit))
}

/// The assessment in which members that `skip` returns a cause for are neither promoted nor used as
/// a WAL source.
fn without(
    view: &ClusterView,
    all: &Assessment,
    skip: impl Fn(&SealReport) -> Option<&'static str>,
) -> Option<Assessment> {
    let is_async = view.state.settings.mode == Mode::Async;
    let position = |seal: &SealReport| view.state.ledger.position(seal.timeline, seal.end);
    let others = all.sealed.iter().filter(|seal| skip(seal).is_none());
    let best = others.filter_map(position).max()?;
    let mut assessment = all.clone();
    // A seal that is not ahead of the others still helps to block the live sync quorums.
    assessment
        .sealed
        .retain(|seal| is_async || position(seal) <= Some(best));
    if !is_async && !missing_seals(view.state, &assessment.sealed).is_empty() {
        return None;
    }
    let mut assessment = rank_candidates(view, assessment);
    assessment
        .candidates
        .retain(|candidate| skip(&candidate.seal).is_none());
    for seal in &all.sealed {
        let is_listed = assessment
            .excluded
            .iter()
            .any(|(name, _)| *name == seal.member);
        if let Some(cause) = skip(seal).filter(|_| !is_listed) {
            assessment
                .excluded
                .push((seal.member.clone(), cause.to_owned()));
        }
    }
    (!assessment.candidates.is_empty()).then_some(assessment)
}
