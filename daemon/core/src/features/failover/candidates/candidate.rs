//! Ranks the failover candidates and explains why other members are excluded.
//!
//! Positions are ordered by (epoch of the timeline, LSN) over *all* sealed members, eligible or
//! not. A candidate's WAL must be a prefix of the most advanced member's.

use std::cmp::Reverse;
use std::time::Duration;

use super::lag::known_lag;
use super::{continuation, rollback};
use crate::base::durability::Mode;
use crate::base::finding::Code;
use crate::base::wal::ledger::Relation;
use crate::base::wal::tail::WalTail;
use crate::base::{
    Cause, Epoch, MemberName, Phase, Position, PostgresStatus, SealReport, TimelineId,
};
use crate::cluster::view::ClusterView;
use crate::features::failover::limitations::Limitations;
use crate::features::failover::rank::Rank;
use crate::features::failover::seals::missing_seals;

/// Why a member is excluded after a cluster restore.
const WRONG_GENERATION: &str =
    "has data from before the restore, or from a restore that was undone";

/// How long after the end of an epoch an optional copy of WAL may begin, and how long it is waited
/// for. It usually takes tens of milliseconds, and must not make a crash cost more than a lost host.
const COPY_WITHIN: (Duration, Duration) = (Duration::from_millis(1500), Duration::from_secs(2));

/// A member that could be granted the next epoch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Candidate {
    /// The member's seal.
    pub seal: SealReport,
    /// The member's end of WAL.
    pub position: Position,
    /// Failover priority, at least 1.
    pub priority: u32,
    /// The member held the latest epoch with the same incarnation.
    pub was_primary: bool,
    /// Replay is slow, or blocked by a pause, an apply delay or a query. Such a member is a last resort
    /// and must replay all its WAL before promotion.
    pub is_replay_blocked: bool,
}

/// The result of evaluating all members for promotion.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Assessment {
    /// Every valid seal for the target epoch.
    pub sealed: Vec<SealReport>,
    /// The most advanced position among all sealed members, eligible or not.
    pub best: Option<Position>,
    /// Eligible members, best first.
    pub candidates: Vec<Candidate>,
    /// All other database members, each with the cause of its exclusion.
    pub excluded: Vec<(MemberName, String)>,
    /// Reachable members that have data and have not sealed yet.
    pub unsealed: Vec<MemberName>,
    /// The former primary's end of WAL, if it has sealed with the same incarnation. No member can
    /// have more WAL from that epoch.
    pub former_end: Option<Position>,
}

/// Evaluates all members for the next epoch.
pub fn assess(view: &ClusterView) -> Assessment {
    let all = collect_seals(view, view.state.epoch().next());
    without_unfit(view, &all).unwrap_or_else(|| rank_candidates(view, all))
}

/// Ranks the sealed members.
pub(crate) fn rank_candidates(view: &ClusterView, mut assessment: Assessment) -> Assessment {
    let ledger = &view.state.ledger;
    let best = assessment
        .sealed
        .iter()
        .filter_map(|seal| {
            ledger
                .position(seal.timeline, seal.end)
                .map(|at| (at, seal))
        })
        .max_by_key(|(position, _)| *position)
        .map(|(position, seal)| (position, seal.timeline));
    assessment.best = best.map(|(position, _)| position);
    assessment.former_end = view.state.own_epoch_state().and_then(|epoch_state| {
        let own = assessment.sealed.iter().find(|seal| {
            seal.member == epoch_state.holder && seal.incarnation == epoch_state.incarnation
        })?;
        ledger.position(own.timeline, own.end)
    });
    for seal in &assessment.sealed {
        match evaluate(view, seal, best) {
            Ok(candidate) => assessment.candidates.push(candidate),
            Err(cause) => assessment.excluded.push((seal.member.clone(), cause)),
        }
    }
    // Blocked replay or an unfinished start lowers the rank only if another candidate can fetch this
    // member's WAL. That is not done in `async` mode, nor from a server that refuses connections.
    let ready = assessment
        .candidates
        .iter()
        .filter(|ready| !ready.is_replay_blocked);
    let ready: Vec<SealReport> = ready.map(|ready| ready.seal.clone()).collect();
    let is_delayed = |candidate: &Candidate| {
        if !candidate.seal.is_running {
            return prefers_running(view)
                && ready
                    .iter()
                    .any(|seal| can_copy(view, seal, &candidate.seal));
        }
        candidate.is_replay_blocked
            && view.state.settings.mode != Mode::Async
            && streams_wal(view, &candidate.seal)
    };
    // A corrupt member ranks last, unless WAL that only it has could not be fetched.
    let ranks_last = |candidate: &Candidate| {
        view.is_corrupt(&candidate.seal.member)
            && (streams_wal(view, &candidate.seal) || view.state.settings.mode == Mode::Async)
    };
    // Among those, the one with the least WAL left to replay opens first.
    let replayed = |candidate: &Candidate| match &view.fresh(&candidate.seal.member)?.postgres {
        PostgresStatus::Standby(standby) if is_delayed(candidate) && !standby.replay_is_held => {
            Some(standby.replayed)
        }
        _ => None,
    };
    let rank = |candidate: &Candidate| Rank {
        is_replay_blocked: candidate.is_replay_blocked,
        is_stopped: !(candidate.seal.is_running
            || candidate.was_primary && is_recovery_better(view)),
        was_primary: candidate.was_primary,
        ..Rank::of(
            view,
            &candidate.seal.member,
            candidate.position,
            candidate.seal.end,
        )
    };
    let ranks: Vec<_> = assessment.candidates.iter().map(rank).collect();
    let offered = offered_wal(view, &assessment);
    assessment.candidates.sort_by_cached_key(|candidate| {
        let mut rank = rank(candidate);
        if let Some(best) = offered
            && has_fewer_limitations(&rank, &ranks)
            && assessment.sealed.iter().any(|from| {
                ledger.position(from.timeline, from.end) == Some(best)
                    && from.is_running
                    && can_copy(view, &candidate.seal, from)
            })
        {
            rank.wal = Reverse(best);
        }
        (
            ranks_last(candidate),
            is_delayed(candidate),
            Reverse(replayed(candidate)),
            rank,
        )
    });
    assessment
}

fn streams_wal(view: &ClusterView, seal: &SealReport) -> bool {
    let report = view.fresh(&seal.member);
    seal.is_running && report.is_none_or(|report| !report.health.fails(Code::SqlAccess))
}

/// The most advanced position, if the first candidate will be fast-forwarded to it before its grant.
/// That is not so in `async` mode, or if an operator chooses the primary. A fast-forward that
/// takes too long is abandoned, because a limited primary is better than none.
fn offered_wal(view: &ClusterView, assessment: &Assessment) -> Option<Position> {
    let state = view.state;
    let has_begun = state
        .fast_forward
        .as_ref()
        .is_some_and(|begun| begun.target == state.epoch().next());
    let phase = state.latest_epoch.as_ref().map(|epoch| &epoch.phase);
    let awaits_lease = !view.lease_waited_out && phase.is_some_and(|it| *it != Phase::Released);
    // One attempt is always made, so that `explain` predicts the same member.
    let is_late = has_begun && !awaits_lease && is_late_for_copy(view, has_begun);
    assessment.best.filter(|_| {
        state.settings.mode != Mode::Async
            && !is_late
            && state.moving_request().is_none()
            && missing_seals(state, &assessment.sealed).is_empty()
    })
}

/// Whether a failover continues without a copy of WAL that no acknowledged commit depends on.
pub(crate) fn is_late_for_copy(view: &ClusterView, has_begun: bool) -> bool {
    let (begin_within, end_within) = COPY_WITHIN;
    view.ended_age >= if has_begun { end_within } else { begin_within }
}

/// Whether a candidate has fewer limitations than all that have more WAL.
fn has_fewer_limitations(own: &Rank<Position>, all: &[Rank<Position>]) -> bool {
    let ahead = all
        .iter()
        .filter(|other| other.is_ready() && other.wal.0 > own.wal.0);
    own.is_ready() && Some(own.limitations) < ahead.map(|other| other.limitations).min()
}

/// The seals for `target`, not yet ranked.
pub(crate) fn collect_seals(view: &ClusterView, target: Epoch) -> Assessment {
    let mut assessment = Assessment::default();
    for (name, member) in view.state.databases() {
        let Some(report) = view.fresh(name) else {
            assessment
                .excluded
                .push((name.clone(), "is unreachable".to_owned()));
            continue;
        };
        let seal = report.seal.as_ref().filter(|seal| {
            seal.target == target
                && Some(seal.incarnation) == member.incarnation
                && report.incarnation == member.incarnation
        });
        if let Some(seal) = seal {
            if let Some(flushed) = rollback::flushed_beyond(view, seal) {
                let end = seal.end;
                let cause =
                    format!("was rolled back: its WAL ends at {end} but had reached {flushed}");
                assessment.excluded.push((name.clone(), cause));
                continue;
            }
            let end_of_wal = (seal.timeline, seal.end);
            if view
                .state
                .is_current_generation((name, seal.incarnation), end_of_wal)
            {
                assessment.sealed.push(seal.clone())
            } else {
                assessment
                    .excluded
                    .push((name.clone(), WRONG_GENERATION.to_owned()))
            }
            continue;
        }
        let cause = match &report.postgres {
            PostgresStatus::Empty => "has no data directory".to_owned(),
            PostgresStatus::Unusable { why: cause, .. } => cause.clone(),
            _ if report.incarnation.is_none() => "has no data directory".to_owned(),
            _ if report.busy.is_some() => {
                let what = report.busy.as_ref().map(|busy| busy.with.clone());
                format!("is busy with {}", what.unwrap_or_default())
            }
            _ => {
                assessment.unsealed.push(name.clone());
                "has not reported its end of WAL yet".to_owned()
            }
        };
        assessment.excluded.push((name.clone(), cause));
    }
    assessment
}

fn evaluate(
    view: &ClusterView,
    seal: &SealReport,
    best: Option<(Position, TimelineId)>,
) -> Result<Candidate, String> {
    let ledger = &view.state.ledger;
    let (best_position, best_timeline) = best.ok_or("is not on a known timeline")?;
    let position = ledger.position(seal.timeline, seal.end).ok_or_else(|| {
        format!(
            "is on timeline {}, which is not in the cluster's history",
            seal.timeline
        )
    })?;
    if !view.state.members.contains_key(&seal.member) {
        return Err("is not a cluster member".to_owned());
    }
    let priority = view.state.tags_of(&seal.member).priority();
    // Tags are ignored after a bootstrap: its member may be tagged `nofailover`, and no other member
    // has data.
    if (view.state.latest_epoch.is_some() || view.state.standby_leader.is_some())
        && let Some(cause) = view.state.never_promoted(&seal.member)
    {
        return Err(cause.to_owned());
    }
    let confirmation = view.state.site.confirmation();
    if confirmation.is_some_and(|confirmed| !confirmed.members.contains_key(&seal.member))
        && view.state.standby_leader.is_some()
    {
        return Err("was not chosen for the handoff".to_owned());
    }
    if let Some(report) = view.fresh(&seal.member)
        && let Some(cause) = report.not_promotable.first()
    {
        return Err(cause.clone());
    }
    match ledger.relation(seal.timeline, seal.end, best_timeline) {
        Relation::InHistory => {}
        Relation::Diverged { fork } => {
            return Err(format!(
                "has diverged from the most advanced member at {fork}"
            ));
        }
        Relation::Unknown => return Err("is on an unknown timeline".to_owned()),
    }
    let lag = known_lag(view, seal, best_position);
    let limit = view.state.settings.maximum_lag_on_failover_bytes;
    // The lag limit applies only in `async` mode. Otherwise the most advanced member has every
    // acknowledged commit and the candidate catches up from it.
    let is_exempt = view.state.awaited_copy().is_some()
        || view.state.is_switching_version()
        || view.state.is_site_promotion()
        || view.state.open_recovery().is_some();
    if view.state.settings.mode == Mode::Async && lag > limit && !is_exempt {
        return Err(format!(
            "is {lag} bytes behind; maximum_lag_on_failover is {limit} bytes"
        ));
    }
    let was_primary = view.state.own_epoch_state().is_some_and(|epoch_state| {
        epoch_state.holder == seal.member && epoch_state.incarnation == seal.incarnation
    });
    let is_held = view.fresh(&seal.member).is_some_and(|report| {
        matches!(&report.postgres, PostgresStatus::Standby(standby) if standby.replay_lags())
    });
    Ok(Candidate {
        seal: seal.clone(),
        position,
        priority,
        was_primary,
        is_replay_blocked: is_held,
    })
}

pub(crate) const NOT_IN_TIME: &str = "was not promoted in time";

/// Why the holder of the ended epoch is granted again only as a last resort.
pub(crate) fn holder_is_unfit(view: &ClusterView) -> Option<&'static str> {
    let epoch = view.state.own_epoch_state()?;
    match epoch.ended_because.as_ref()? {
        // A WAL record written after the drain must not make it the best candidate again.
        Cause::Switchover if view.is_corrupt(&epoch.holder) => Some("has corrupt data"),
        Cause::ReplicationLost => Some("lost replication to its standbys"),
        Cause::PromotionStalled => Some(NOT_IN_TIME),
        _ => None,
    }
}

/// Whether a running standby is preferred to a member that has more WAL but must recover first. Not
/// in a planned operation or in `async` mode, which also preserve commits that did not wait for a
/// standby.
pub(crate) fn prefers_running(view: &ClusterView) -> bool {
    let cause = view.state.own_epoch_state();
    let cause = cause.and_then(|epoch_state| epoch_state.ended_because.as_ref());
    view.state.settings.mode != Mode::Async
        && view.state.pause.is_none()
        && view.state.moving_request().is_none()
        && cause.is_some_and(|cause| !cause.is_planned())
        && !is_recovery_better(view)
}

/// Whether the primary has merely stopped, and no other member has its unlogged tables or could serve
/// all its databases.
fn is_recovery_better(view: &ClusterView) -> bool {
    if continuation::keeper_of_unlogged(view).is_some() {
        return true;
    }
    let serves_all = |name: &MemberName| {
        view.fresh(name)
            .is_some_and(|report| report.not_promotable.is_empty())
            && !view.is_corrupt(name)
            && !Limitations::of(view, name).affects_databases()
    };
    view.state.own_epoch_state().is_some_and(|epoch| {
        let names = view.state.databases().map(|(name, _)| name);
        let mut standbys = names
            .filter(|name| {
                **name != epoch.holder
                    && view.state.never_promoted(name).is_none()
                    && view.fresh(name).is_some()
            })
            .peekable();
        matches!(
            epoch.ended_because,
            Some(Cause::PostgresCrashed | Cause::PostgresStopped)
        ) && serves_all(&epoch.holder)
            && standbys.peek().is_some()
            && standbys.all(|name| Limitations::of(view, name).affects_databases())
    })
}

/// The assessment without the members that should be skipped, if it still has a safe candidate.
fn without_unfit(view: &ClusterView, all: &Assessment) -> Option<Assessment> {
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
///
/// Leaving a seal out of a grant is always safe: it is the same as not having received it. If the
/// other seals block every live sync quorum, WAL that only a skipped one has was never acknowledged.
pub(crate) fn without(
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

/// Whether one sealed member can copy the WAL that it lacks from the files of another.
pub(crate) fn can_copy(view: &ClusterView, to: &SealReport, from: &SealReport) -> bool {
    to.is_running
        && view.fresh(&to.member).is_some()
        && view.fresh(&from.member).is_some()
        && WalTail::between((to.timeline, to.end), (from.timeline, from.end)).is_some()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::time::Duration;

    use super::*;
    use crate::base::{
        Addresses, Incarnation, LedgerEntry, Lsn, Member, MemberKind, NodeId, RequestId, Tags,
    };
    use crate::cluster::report::{Health, MemberReport, ReceivedReport};
    use crate::cluster::state::ClusterState;

    fn view<'a>(
        state: &'a ClusterState,
        reports: &'a BTreeMap<MemberName, ReceivedReport>,
        ages: &'a BTreeMap<RequestId, Duration>,
    ) -> ClusterView<'a> {
        ClusterView::settled(NodeId(1), state, reports, &[], ages)
    }

    /// An ineligible member is not promoted for being ahead, but still defines the best position.
    #[test]
    fn ineligible_member_is_not_a_candidate() {
        let (mut state, ages) = (ClusterState::default(), BTreeMap::new());
        let mut reports = BTreeMap::new();
        for (number, name, end) in [(1, "a", 900), (2, "b", 800)] {
            let name: MemberName = name.parse().expect("name");
            let incarnation = Some(Incarnation(number));
            let member = Member {
                node: NodeId(u64::from(number)),
                kind: MemberKind::Database,
                addresses: Addresses::default(),
                tags: Tags::default(),
                incarnation,
                joining: None,
            };
            state.members.insert(name.clone(), member);
            let report = MemberReport {
                member: name.clone(),
                node: NodeId(u64::from(number)),
                daemon_start: String::new(),
                version: String::new(),
                addresses: Addresses::default(),
                tags: Tags::default(),
                incarnation,
                system_identifier: Some(7),
                server_version: None,
                postgres: PostgresStatus::Unknown { why: String::new() },
                min_epoch: Epoch(1),
                used: Epoch::NONE,
                seal: Some(SealReport {
                    member: name.clone(),
                    incarnation: Incarnation(number),
                    target: Epoch(1),
                    timeline: TimelineId(1),
                    end: Lsn(end),
                    is_running: true,
                }),
                set_is_empty: false,
                lease_left_ms: None,
                applied_index: 1,
                not_promotable: Vec::new(),
                health: Health::default(),
                busy: None,
                hears: Vec::new(),
                drained: None,
                done_request: None,
                checkpointed: Epoch::NONE,
                sync: None,
                verdict: String::new(),
            };
            let age = Duration::ZERO;
            reports.insert(name, ReceivedReport::new(report, age));
        }
        let best = |reports: &BTreeMap<MemberName, ReceivedReport>| {
            let assessment = assess(&view(&state, reports, &ages));
            let first = assessment.candidates.first();
            let name = first.map(|candidate| candidate.seal.member.to_string());
            (name, assessment.best.map(|position| position.end))
        };
        let ends = Some(Lsn(900));
        assert_eq!(best(&reports), (Some("a".to_owned()), ends));
        let a = reports.values_mut().next().expect("member a has a report");
        a.report_mut()
            .not_promotable
            .push("its replay is paused".into());
        assert_eq!(best(&reports), (Some("b".to_owned()), ends));
    }

    /// If the most advanced member is ineligible, a candidate that received nothing from the latest
    /// epoch must not count as having no lag.
    #[test]
    fn lag_includes_an_entirely_missed_epoch() {
        let mut state = ClusterState::default();
        for (epoch, timeline, parent, start) in [(1, 2, 1, 100), (2, 3, 2, 500)] {
            state.ledger.entries.push(LedgerEntry {
                epoch: Epoch(epoch),
                member: "a".parse().expect("name"),
                incarnation: Incarnation(1),
                timeline: TimelineId(timeline),
                parent: TimelineId(parent),
                start: Lsn(start),
                fork: Some(Lsn(start)),
            });
        }
        let (reports, ages) = (BTreeMap::new(), BTreeMap::new());
        let view = view(&state, &reports, &ages);
        let seal = SealReport {
            member: "b".parse().expect("name"),
            incarnation: Incarnation(1),
            target: Epoch(3),
            timeline: TimelineId(2),
            end: Lsn(400),
            is_running: true,
        };
        let best = Position {
            epoch: Epoch(2),
            end: Lsn(2_000_500),
        };
        assert_eq!(known_lag(&view, &seal, best), 2_000_100);
    }
}
