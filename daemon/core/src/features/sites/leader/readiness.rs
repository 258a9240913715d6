//! Whether this passive site replicates, and could commit if it were promoted.

use std::time::Duration;

use super::database::upgrade_gap;
use crate::base::durability::Mode;
use crate::base::finding::Code;
use crate::base::remote_primary::REMOTE;
use crate::base::slot::SlotReport;
use crate::base::{MemberName, PostgresStatus, WalEnd};
use crate::cluster::report::MemberReport;
use crate::cluster::view::ClusterView;
use crate::features::failover::limitations::Limitations;
use crate::features::replication::leader::facts::cannot_confirm;
use crate::features::status::checks::{Outcome, checks};

/// A site that streams but is this far behind is not current.
const MAX_LAG: Duration = Duration::from_secs(600);
/// The most failed checks in a report.
const MAX_FAILED_CHECKS: usize = 20;

/// The WAL that a member has flushed, as far as its report shows.
pub(crate) fn end_of(report: &MemberReport) -> Option<WalEnd> {
    let (timeline, lsn) = match &report.postgres {
        PostgresStatus::Primary(primary) => (primary.timeline, primary.flushed),
        PostgresStatus::Standby(standby) => {
            let received = standby.receiver.as_ref().map(|receiver| receiver.timeline);
            let timeline = received.map_or(standby.timeline, |id| id.max(standby.timeline));
            (timeline, standby.end_of_wal())
        }
        _ => return None,
    };
    Some(WalEnd { timeline, lsn })
}

/// The most WAL on a reachable member.
pub(super) fn most_wal(view: &ClusterView) -> Option<WalEnd> {
    view.state
        .databases()
        .filter_map(|(name, _)| end_of(view.fresh(name)?))
        .filter(|end| !view.state.is_from_earlier_role(end.timeline))
        .max()
}

/// Why this site could not take over in a switchover now.
pub(super) fn takeover_obstacle(view: &ClusterView) -> Option<String> {
    let state = view.state;
    let obstacle = if state.settings.standby_cluster.is_none() {
        "it is not a standby cluster"
    } else if state.granted().is_some() {
        "its former primary is still running"
    } else if state.site.confirmation().is_some() {
        "a handoff is in progress there"
    } else if state.pause.is_some() {
        "it is paused (run `clusterctl resume` there)"
    } else if state.shutdown.is_some() {
        "it is stopped (run `clusterctl start` there)"
    } else if let Some(gap) = upgrade_gap(view) {
        return Some(gap.summary);
    } else if candidates(view).is_empty() {
        let members = state.databases();
        let causes =
            members.filter_map(|(name, _)| Some(format!("{name} {}", exclusion(view, name)?)));
        return Some(format!(
            "none of its members follows the active site and may be promoted ({})",
            causes.collect::<Vec<_>>().join("; ")
        ));
    } else {
        return commit_obstacle(view);
    };
    Some(obstacle.to_owned())
}

/// The member's report, if it is a standby that has the site's history.
fn following<'a>(view: &'a ClusterView, name: &MemberName) -> Option<&'a MemberReport> {
    // A member can fetch missing WAL for its promotion only within its timeline.
    let timeline = most_wal(view).map(|end| end.timeline);
    view.fresh(name).filter(|report| {
        end_of(report).map(|end| end.timeline) == timeline
            && matches!(&report.postgres, PostgresStatus::Standby(it) if it.follows.is_some())
    })
}

/// Why the member would not be promoted in a switchover.
fn exclusion(view: &ClusterView, name: &MemberName) -> Option<String> {
    if let Some(cause) = view.state.never_promoted(name) {
        return Some(cause.to_owned());
    }
    let Some(report) = view.fresh(name) else {
        return Some("is unreachable".to_owned());
    };
    let is_paused = matches!(&report.postgres, PostgresStatus::Standby(it) if it.replay_paused);
    match report.not_promotable.first() {
        Some(cause) => Some(format!("is not promotable: {cause}")),
        None if is_paused => Some("has paused its WAL replay".to_owned()),
        None => following(view, name)
            .is_none()
            .then(|| "does not follow".to_owned()),
    }
}

fn candidates<'a>(view: &ClusterView<'a>) -> Vec<&'a MemberName> {
    let names = view.state.databases().map(|(name, _)| name);
    names.filter(|it| exclusion(view, it).is_none()).collect()
}

/// The logical slots that every candidate has, because any of them may be chosen. Each is in its
/// worst state.
pub(super) fn slot_copies(view: &ClusterView) -> Vec<SlotReport> {
    let reports = candidates(view).into_iter().filter_map(|it| view.fresh(it));
    let lists: Vec<&[SlotReport]> = reports
        .map(|it| it.health.slots.observed.as_slice())
        .collect();
    let worst = |slot: &SlotReport| {
        let copies = lists
            .iter()
            .map(|list| list.iter().find(|it| it.name == slot.name));
        let copies: Vec<&SlotReport> = copies.collect::<Option<_>>()?;
        let unusable = |it: &&SlotReport| it.trouble.is_some() || !it.can_stand_for(slot);
        Some(copies.into_iter().find(unusable).unwrap_or(slot).clone())
    };
    let first = lists.first().into_iter().copied().flatten();
    first
        .filter(|it| it.is_logical())
        .filter_map(worst)
        .collect()
}

/// Why commits would wait after a promotion. Any candidate may be chosen, whatever standbys that
/// leaves. Only `strict` mode does not fall back to fewer.
pub(super) fn commit_obstacle(view: &ClusterView) -> Option<String> {
    let (state, needed) = (view.state, view.state.settings.k_min as usize);
    if state.settings.mode != Mode::Strict {
        return None;
    }
    let confirms = |name: &&MemberName| {
        state.sync_priority(name) > 0
            && following(view, name).is_some_and(|it| cannot_confirm(it, None).is_none())
    };
    let names = state.databases().map(|(name, _)| name);
    let standbys: Vec<&MemberName> = names.filter(confirms).collect();
    candidates(view).into_iter().find_map(|primary| {
        let left = standbys.iter().filter(|name| **name != primary).count();
        (left < needed).then(|| {
            format!(
                "its mode is strict, and {primary} would have {left} of {needed} required \
                 synchronous standbys (start its other members, or change the mode)"
            )
        })
    })
}

/// Why this passive site does not protect the active one, apart from [`takeover_obstacle`].
pub(super) fn standby_fault(view: &ClusterView) -> Option<String> {
    view.state.settings.standby_cluster.as_ref()?;
    let leader = view.state.current_standby_leader();
    let Some(report) = leader.and_then(|name| view.fresh(name)) else {
        return Some("it has no running standby leader".to_owned());
    };
    let (name, health) = (&report.member, &report.health);
    let failure = |check: &str| Some(&health.status.checks.get(check)?.problem()?.message);
    if let Some(cause) = failure(Code::ReplicationLogin.name()) {
        return Some(format!("{name} cannot log in for replication: {cause}"));
    }
    let is_streaming = matches!(&report.postgres, PostgresStatus::Standby(standby)
        if standby.follows.as_ref().is_some_and(|it| it.member.as_str() == REMOTE)
            && standby.receiver.as_ref().is_some_and(|it| it.is_streaming)
            && !standby.has_frozen_receiver);
    if !is_streaming {
        let cause = failure(Code::Streaming.name()).unwrap_or(&report.verdict);
        return Some(format!(
            "{name} does not stream from the active site: {cause}"
        ));
    }
    let lag = health.sites.remote.as_ref().and_then(|probe| probe.lag);
    if let Some(lag) = lag.filter(|lag| Duration::from_millis(lag.ms) > MAX_LAG) {
        return Some(format!("it is {} min behind", lag.ms / 60_000));
    }
    let is_unfit =
        |it: &&MemberName| view.is_corrupt(it) || Limitations::of(view, it).affects_databases();
    let candidates = candidates(view);
    (!candidates.is_empty() && candidates.iter().all(is_unfit)).then(|| {
        "every member that may be promoted is corrupt or cannot serve a database".to_owned()
    })
}

/// This site's failed checks. None depends on the other site's report, so the verdicts of the two
/// sites cannot sustain each other.
pub(super) fn failed_checks(view: &ClusterView) -> Vec<String> {
    let failed = checks(view).into_iter().filter_map(|check| {
        let Outcome::Failed(problem) = check.outcome else {
            return None;
        };
        let member = check.member.map(|name| format!(" on {name}"));
        let (name, member) = (check.name, member.unwrap_or_default());
        Some(format!("{name}{member}: {}", problem.message))
    });
    failed.take(MAX_FAILED_CHECKS).collect()
}
