//! Standby clusters: the leader's choice of a standby leader.

use std::time::Duration;

use super::commands::SiteCommand;
use crate::base::remote_primary::REMOTE;
use crate::base::{Lsn, MemberName, PostgresStatus, TimelineId};
use crate::cluster::action::UNRESPONSIVE_LIMIT;
use crate::cluster::command::Command;
use crate::cluster::reason::Reason;
use crate::cluster::verdict::{Verdict, propose};
use crate::cluster::view::ClusterView;
use crate::features::failover::rank::Rank;

/// A standby leader that takes longer than this to start is replaced. A normal restart is faster,
/// and no writes are waiting.
const START_LIMIT: Duration = Duration::from_secs(30);

/// Leader rule: chooses the standby leader and records the timeline at which the ledger starts.
pub fn decide(view: &ClusterView) -> Verdict {
    match choose_standby_leader(view) {
        Verdict::Pass => reserve_timelines(view).unwrap_or_else(|| update_base_timeline(view)),
        verdict => verdict,
    }
}

/// Reserves the ledger's timeline ids before it is reset: this cluster's archive may contain them.
fn reserve_timelines(view: &ClusterView) -> Option<Verdict> {
    let (state, highest) = (view.state, view.state.ledger.highest());
    let is_due = state.standby_leader.is_some() && state.site.reserved_timeline < Some(highest);
    is_due.then(|| {
        let reserve = Command::Site(Box::new(SiteCommand::ReserveTimelines { highest }));
        let text = format!("timelines up to {highest} are in use");
        propose(reserve, Reason::SiteUpdated(text))
    })
}

fn choose_standby_leader(view: &ClusterView) -> Verdict {
    let state = view.state;
    let has_primary = state.granted().is_some();
    if state.settings.standby_cluster.is_none() || state.system_identifier.is_none() || has_primary
    {
        return Verdict::Pass;
    }
    let Some(leader) = &state.standby_leader else {
        return match first_standby_leader(view) {
            Some(first) => propose_standby_leader(first.clone(), "it has the most recent data"),
            None => Verdict::Pass,
        };
    };
    let Some(why) = cannot_lead(view, leader) else {
        return Verdict::Pass;
    };
    if state.pause.is_some() || state.site.is_frozen() {
        return Verdict::Pass;
    }
    let eligible = state.databases().filter_map(|(name, _)| {
        let is_other = name != leader && state.never_promoted(name).is_none();
        let PostgresStatus::Standby(standby) = &view.fresh(name).filter(|_| is_other)?.postgres
        else {
            return None;
        };
        let end = standby.end_of_wal();
        Some(Rank::of(view, name, end, end))
    });
    match eligible.min() {
        Some(best) => propose_standby_leader(best.member, &format!("{leader} {why}")),
        None => Verdict::Pass,
    }
}

/// The former primary or the bootstrap member. If a quorum recovery or an operator has removed it,
/// the member with the most WAL.
fn first_standby_leader<'a>(view: &ClusterView<'a>) -> Option<&'a MemberName> {
    let state = view.state;
    let last = state.latest_epoch.as_ref().map(|epoch| &epoch.holder);
    let first = last.or(state.initializer.as_ref())?;
    let rank = |name: &&MemberName| {
        let end = view.fresh(name).and_then(|report| match &report.postgres {
            PostgresStatus::Standby(standby) => Some((standby.timeline, standby.end_of_wal())),
            _ => None,
        });
        (*name == first, end)
    };
    state.databases().map(|(name, _)| name).max_by_key(rank)
}

fn propose_standby_leader(member: MemberName, why: &str) -> Verdict {
    let command = Command::SetStandbyLeader {
        member: member.clone(),
        why: why.to_owned(),
    };
    propose(command, Reason::StandbyLeader(member))
}

/// Why the standby leader cannot supply WAL to the other members, now or soon.
fn cannot_lead(view: &ClusterView, leader: &MemberName) -> Option<String> {
    if view.state.maintenance.contains_key(leader) {
        return Some("is in maintenance".to_owned());
    }
    if view.silent_for(leader) > view.times.lease {
        return Some("is unreachable".to_owned());
    }
    let seen = view.reports.get(leader);
    let report = &seen.filter(|seen| seen.age <= view.times.lease)?.report;
    let has_copy = !report.health.sites.diverged_copies.is_empty();
    let busy = report.busy.as_ref();
    let computed_age_ms = report.health.failover.computed_age_ms.unwrap_or(u64::MAX);
    // The site receives no WAL during its leader's recovery, so progress counts only if a change of
    // leader would cancel a clone or a rewind.
    let is_awaited = view.fresh_databases().any(|it| it.busy.is_some());
    match &report.postgres {
        // After a change of role, the others have diverged too and wait for this member.
        _ if busy.is_some_and(|busy| has_copy || busy.with == "rewind") => None,
        _ if report.health.failover.missing_volume.is_some() => Some("lacks a volume".to_owned()),
        PostgresStatus::Empty | PostgresStatus::Unusable { .. } => {
            Some("has no usable data directory".to_owned())
        }
        PostgresStatus::Unresponsive { for_ms, .. } => {
            let idle = Duration::from_millis(computed_age_ms.min(*for_ms));
            (idle >= UNRESPONSIVE_LIMIT).then(|| "is not responding".to_owned())
        }
        PostgresStatus::Starting { for_ms, .. } => {
            let age = Duration::from_millis(*for_ms);
            let stalled = view.stalled_for(age, is_awaited.then_some(leader));
            (stalled > START_LIMIT).then(|| "has not finished starting".to_owned())
        }
        _ => None,
    }
}

/// Updates the ledger's base timeline.
///
/// The remote cluster may have switched timelines since the initial clone, so the base follows the
/// streamed timeline, and is checked against the seals when the standby cluster is promoted. The
/// same applies to any bootstrap: the control file of a stopped server has the timeline of its last
/// checkpoint, but its WAL may continue on a newer one.
fn update_base_timeline(view: &ClusterView) -> Verdict {
    let state = view.state;
    let is_unknown = |timeline: &TimelineId| state.ledger.position(*timeline, Lsn::ZERO).is_none();
    let timeline = match (&state.settings.standby_cluster, &state.standby_leader) {
        _ if state.granted().is_some() => None,
        (Some(_), Some(leader)) => streamed(view, leader),
        (None, Some(_)) => promoted_timeline(view),
        // Only the bootstrap member defines the base; other members' data is compared with it.
        (None, None) if state.awaits_first_grant() => {
            let own = sealed(view, |name| state.initializer.as_ref() == Some(name));
            own.into_iter().max().filter(is_unknown)
        }
        _ => None,
    };
    let is_change =
        |timeline: &TimelineId| state.ledger.base != *timeline || !state.ledger.entries.is_empty();
    match timeline.filter(is_change) {
        Some(timeline) => propose(
            Command::SetFirstTimeline { timeline },
            Reason::FirstTimeline(timeline),
        ),
        None => Verdict::Pass,
    }
}

/// The timeline from which a promoted standby cluster continues, unless the ledger already leads to
/// it. The highest one may be that of a member which diverged and has not been rewound yet.
fn promoted_timeline(view: &ClusterView) -> Option<TimelineId> {
    let (state, sealed) = (view.state, sealed(view, |_| true));
    let promotion = state.site.promotion.as_ref();
    let required = promotion.and_then(|promotion| promotion.required);
    if let Some(end) = required.filter(|end| sealed.contains(&end.timeline)) {
        return (state.ledger.highest() != end.timeline).then_some(end.timeline);
    }
    sealed
        .into_iter()
        .filter(|timeline| !state.is_from_earlier_role(*timeline))
        .max()
        .filter(|timeline| state.ledger.position(*timeline, Lsn::ZERO).is_none())
}

/// The timeline that the standby leader receives from the remote primary.
fn streamed(view: &ClusterView, leader: &MemberName) -> Option<TimelineId> {
    let PostgresStatus::Standby(standby) = &view.fresh(leader)?.postgres else {
        return None;
    };
    let follows = standby.follows.as_ref()?;
    let receiver = standby
        .receiver
        .as_ref()
        .filter(|receiver| receiver.is_streaming)?;
    (follows.member.as_str() == REMOTE).then_some(receiver.timeline)
}

/// The timelines on which these members have sealed.
fn sealed(view: &ClusterView, among: impl Fn(&MemberName) -> bool) -> Vec<TimelineId> {
    let state = view.state;
    let members = state.databases().filter(|(name, _)| among(name));
    let sealed = members.filter_map(|(name, member)| {
        let report = view.fresh(name)?;
        let seal = report.seal.as_ref()?;
        let is_current = seal.target == state.epoch().next()
            && Some(seal.incarnation) == member.incarnation
            && report.incarnation == member.incarnation;
        is_current.then_some(seal.timeline)
    });
    sealed.collect()
}
