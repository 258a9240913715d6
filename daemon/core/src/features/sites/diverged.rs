//! A member of a standby cluster whose data conflicts with that of its upstream.
//!
//! A different database, or a primary that is only behind, is refused. Diverged data is rewound or
//! cloned, but only after the site has kept a copy: the standby leader makes it, and the other members
//! wait until the standby leader follows the source again. One that has more WAL makes its own.

use std::time::Duration;

use crate::base::check::CheckResult;
use crate::base::finding::Code;
use crate::base::remote_primary::REMOTE;
use crate::base::{EpochState, PostgresStatus, TimelineId};
use crate::cluster::action::{Action, MemberVerdict, act, idle};
use crate::cluster::reason::Reason;
use crate::cluster::report::Health;
use crate::cluster::view::{ConflictKind, CopyState, Divergence, MemberView};
use crate::features::planned_work::member::requests;
use crate::features::replication::cloning;

/// How long a conflict is relied on before the histories or the free space are checked again.
pub const CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// The command in the remedy for a copy that does not fit.
const DISCARD: &str = "`clusterctl site discard`";

/// The next action towards replacing diverged data. `None` if the normal steps apply.
pub(super) fn replace(view: &MemberView, epoch_state: &EpochState) -> Option<MemberVerdict> {
    let ConflictKind::Diverged(divergence) = view.source_conflict?.kind else {
        return None;
    };
    let is_running = match view.postgres {
        PostgresStatus::Standby(_) => true,
        PostgresStatus::Stopped(_) if view.set.is_empty => false,
        _ => return None,
    };
    // A handoff needs the server running, to learn its end of WAL.
    if view.state.site.confirmation().is_some() {
        return None;
    }
    let reinit = || requests::reinit(view, epoch_state);
    if let Some(reason) = obstacle(view) {
        return (!is_running).then(|| reinit().unwrap_or_else(|| idle(reason)));
    }
    let details = format!("its WAL ends at {}", divergence.end);
    if needs_copy(view, &divergence) {
        return Some(act(Action::KeepDiverged, Reason::KeepDiverged(details)));
    }
    if is_running {
        let reason = Reason::DivergedFromSource(details);
        return Some(act(Action::StopDiverged, reason));
    }
    let replace = || match divergence.fork.filter(|_| !view.rewind_impossible) {
        Some(fork) => {
            let (from, epoch) = (epoch_state.holder.clone(), epoch_state.epoch);
            let reason = Reason::Rewind(from.clone(), fork);
            act(Action::Rewind { from, epoch }, reason)
        }
        None => {
            let why = "its WAL has diverged, and pg_rewind is not possible".to_owned();
            cloning::clone(view, epoch_state, None, why)
        }
    };
    Some(reinit().unwrap_or_else(replace))
}

/// The step before a member of an active site replaces data on `timeline` that does not fit the
/// primary's. The sync quorums protect only the timelines since the site's promotion, so a member that
/// missed it may have the last copy of earlier commits.
pub(crate) fn keep_earlier(view: &MemberView, timeline: TimelineId) -> Option<MemberVerdict> {
    // The ledger outlives a time as the passive site in which no other timeline arrived.
    let writer = view.state.ledger.writer(timeline);
    let is_protected = writer.is_some_and(|it| Some(it.epoch) >= view.state.promoted_in());
    if view.state.site.is_empty() || is_protected {
        return None;
    }
    if let Some(ConflictKind::Diverged(divergence)) = view.source_conflict.map(|it| it.kind) {
        if !needs_copy(view, &divergence) {
            return None;
        }
        if let Some(shortage) = shortage(view, &divergence).filter(|_| !is_check_due(view)) {
            return Some(idle(Reason::DivergedWaits(shortage)));
        }
    }
    let details = format!("its timeline {timeline} is from before the promotion of this site");
    Some(act(Action::KeepDiverged, Reason::KeepDiverged(details)))
}

/// Why this member may neither follow its upstream nor replace its data now.
pub(super) fn obstacle(view: &MemberView) -> Option<Reason> {
    let kind = view.source_conflict?.kind;
    let ConflictKind::Diverged(divergence) = kind else {
        return refusal(view, kind).map(Reason::SourceRefused);
    };
    let waits = |text: &str| Some(Reason::DivergedWaits(text.to_owned()));
    if view.state.site.confirmation().is_some() {
        waits("a handoff is in progress")
    } else if !is_leader(view) && leader_timeline(view).is_none() {
        waits("the standby leader does not stream from the source yet")
    } else {
        let shortage = shortage(view, &divergence).filter(|_| !is_check_due(view));
        shortage.map(Reason::DivergedWaits)
    }
}

/// The failed check for a conflict that needs an operator.
pub fn check(view: &MemberView) -> Option<CheckResult> {
    let (kind, me) = (view.source_conflict?.kind, view.me);
    // The status of the site has this problem and its remedy.
    if is_upgrade(view, kind) {
        return None;
    }
    let ConflictKind::Diverged(divergence) = kind else {
        return Some(CheckResult::failed(
            format!(
                "{}; the data of {me} is left unchanged",
                refusal(view, kind)?
            ),
            "restore the source or correct its address in `standby_cluster`; if it is lost, \
             promote this site with `clusterctl handoff database` or `clusterctl promote-cluster`",
        ));
    };
    Some(CheckResult::failed(
        format!(
            "the data of {me} has diverged from the source: {}",
            shortage(view, &divergence)?
        ),
        format!("free disk space on {me}, or give up the diverged data with {DISCARD}"),
    ))
}

/// Whether a member reports that it has no space for its copy, which a discard would waive.
pub fn lacks_space(health: &Health) -> bool {
    let result = health.status.checks.get(Code::Rejoin.name());
    let problem = result.and_then(CheckResult::problem);
    problem.is_some_and(|problem| problem.remedy.ends_with(DISCARD))
}

/// Whether the conflict is old enough to be checked again.
pub(super) fn is_check_due(view: &MemberView) -> bool {
    view.source_conflict
        .is_none_or(|conflict| view.now.since(conflict.checked_at) >= CHECK_INTERVAL)
}

/// The timeline that another member, the standby leader, is streaming from the source.
pub(super) fn leader_timeline(view: &MemberView) -> Option<TimelineId> {
    let leader = view.state.current_standby_leader()?;
    let seen = view.reports.get(leader).filter(|_| leader != view.me)?;
    let PostgresStatus::Standby(standby) = &seen.report.postgres else {
        return None;
    };
    let receiver = standby.receiver.as_ref()?;
    let is_following = seen.age <= view.times.lease
        && seen.report.busy.is_none()
        && standby.follows.as_ref()?.member.as_str() == REMOTE
        && standby.unattached_for_ms.is_none()
        && receiver.is_streaming;
    is_following.then_some(receiver.timeline)
}

fn is_leader(view: &MemberView) -> bool {
    view.state.standby_leader.as_ref() == Some(view.me)
}

/// Whether this member must copy its data first. It may have commits that the standby leader lacks,
/// if it was the primary or the standby leader before.
fn needs_copy(view: &MemberView, divergence: &Divergence) -> bool {
    let was_primary = view.state.latest_epoch.as_ref().is_some_and(|epoch_state| {
        epoch_state.holder == *view.me && Some(epoch_state.incarnation) == view.durable.incarnation
    });
    let is_waived = divergence.found_at_index < view.state.site.discarded_before;
    let others = view.reports.keys().filter(|name| *name != view.me);
    let is_copied_elsewhere = others
        .filter_map(|name| view.recent(name))
        .flat_map(|report| &report.health.sites.diverged_copies)
        .any(|copy| copy.end.is_some_and(|end| end.includes(divergence.end)));
    (is_leader(view) || was_primary || !is_copied_elsewhere)
        && !is_waived
        && divergence.copy != CopyState::Kept
}

fn shortage(view: &MemberView, divergence: &Divergence) -> Option<String> {
    let CopyState::NoSpace(space) = divergence.copy else {
        return None;
    };
    needs_copy(view, divergence).then(|| {
        format!(
            "not enough disk space to keep a copy ({} bytes needed, {} available)",
            space.needs_bytes, space.has_bytes
        )
    })
}

fn is_upgrade(view: &MemberView, kind: ConflictKind) -> bool {
    matches!(kind, ConflictKind::OtherDatabase { system_identifier }
        if view.state.differs_by_upgrade(system_identifier))
}

fn refusal(view: &MemberView, kind: ConflictKind) -> Option<String> {
    let source = if is_leader(view) {
        let address = view.state.settings.standby_cluster.as_ref()?;
        format!("the source at {address}")
    } else {
        "the server at the address of the standby leader".to_owned()
    };
    match kind {
        _ if is_upgrade(view, kind) => Some(format!(
            "{source} runs another major version (see `clusterctl site status`)"
        )),
        ConflictKind::OtherDatabase { system_identifier } => Some(format!(
            "{source} has a different database (system identifier {system_identifier} instead of {})",
            view.state.system_identifier?
        )),
        ConflictKind::Behind => Some(format!("{source} has less WAL than this site")),
        ConflictKind::Diverged(_) => None,
    }
}
