//! Brings a candidate up to the WAL of another sealed member before its grant.

use crate::base::durability::Mode;
use crate::base::{Position, PostgresStatus, SealReport};
use crate::cluster::command::Command;
use crate::cluster::reason::Reason;
use crate::cluster::report::MemberReport;
use crate::cluster::state::ClusterState;
use crate::cluster::verdict::{Verdict, propose};
use crate::cluster::view::ClusterView;
use crate::features::failover::candidates::candidate::{
    Assessment, Candidate, can_copy, collect_seals, is_late_for_copy,
};
use crate::features::failover::state::FastForward;

/// A sealed member at `position` from which `candidate` can get WAL, by streaming or from its files.
pub(super) fn source_at<'a>(
    view: &ClusterView,
    assessment: &'a Assessment,
    candidate: &Candidate,
    position: Position,
) -> Option<&'a SealReport> {
    assessment
        .sealed
        .iter()
        .filter(|seal| view.state.ledger.position(seal.timeline, seal.end) == Some(position))
        .filter(|seal| seal.is_running || can_copy(view, &candidate.seal, seal))
        .min_by_key(|seal| {
            let report = view.fresh(&seal.member);
            (
                !seal.is_running,
                !report.is_some_and(|report| could_replace_candidate(view.state, report)),
            )
        })
}

/// Whether the source of a fast-forward could be promoted instead. The candidate then copies its WAL
/// files: unlike streaming, a failed copy leaves the candidate's seal, which that promotion may need.
pub fn could_replace_candidate(state: &ClusterState, source: &MemberReport) -> bool {
    state.moving_request().is_none()
        && state.never_promoted(&source.member).is_none()
        && source.not_promotable.is_empty()
        && !source.health.is_corrupt()
        && matches!(&source.postgres, PostgresStatus::Standby(standby) if !standby.replay_lags())
}

/// Makes the candidate fetch missing WAL from the most advanced member, which may itself be
/// ineligible.
pub(super) fn fast_forward(
    view: &ClusterView,
    assessment: &Assessment,
    candidate: &Candidate,
    best: Position,
) -> Verdict {
    match source_at(view, assessment, candidate, best) {
        Some(source) => fetch(view, candidate, source),
        None => {
            let mut excluded = assessment.excluded.clone();
            let cause = "lacks WAL that only a stopped member has".to_owned();
            excluded.push((candidate.seal.member.clone(), cause));
            Verdict::Wait(Reason::NoCandidate(excluded))
        }
    }
}

/// Gives the candidate the WAL that the former primary had not sent, so that the latter rejoins without a
/// rewind. No acknowledged commit depends on it, so the failover continues if it takes too long.
pub(super) fn hand_over(view: &ClusterView, candidate: &Candidate) -> Option<Verdict> {
    let former = view.state.own_epoch_state()?;
    let has_begun = view
        .state
        .fast_forward
        .as_ref()
        .is_some_and(|begun| begun.from == former.holder);
    let is_late = is_late_for_copy(view, has_begun);
    if is_late || view.state.settings.mode == Mode::Async || view.is_corrupt(&former.holder) {
        return None;
    }
    let sealed = collect_seals(view, former.epoch.next()).sealed;
    let source = sealed.iter().find(|seal| seal.member == former.holder)?;
    can_copy(view, &candidate.seal, source).then(|| fetch(view, candidate, source))
}

fn fetch(view: &ClusterView, candidate: &Candidate, source: &SealReport) -> Verdict {
    let wanted = FastForward {
        target: view.state.epoch().next(),
        member: candidate.seal.member.clone(),
        incarnation: candidate.seal.incarnation,
        from: source.member.clone(),
        timeline: source.timeline,
        until: source.end,
    };
    let reason = Reason::FastForward(wanted.member.clone(), wanted.from.clone());
    if view.state.fast_forward.as_ref() == Some(&wanted) {
        return Verdict::Wait(reason);
    }
    propose(Command::FastForward(Box::new(wanted)), reason)
}
