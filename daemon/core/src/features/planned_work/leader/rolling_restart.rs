//! The leader rule for rolling restarts (`restart --pending`).
//!
//! A rolling restart issues one ordinary restart or switchover request at a time and re-evaluates
//! when it has ended, so a new leader can continue it.

use std::collections::BTreeMap;

use super::requests::{done, fail, stalled_for};
use super::restart_result::{START_LIMIT, restart_result};
use crate::base::{EpochState, MemberName, PostgresStatus, RequestId};
use crate::cluster::command::Command;
use crate::cluster::reason::Reason;
use crate::cluster::report::MemberReport;
use crate::cluster::state::ClusterState;
use crate::cluster::verdict::{Verdict, propose};
use crate::cluster::view::ClusterView;
use crate::features::membership::absent::Absent;
use crate::features::planned_work::spare::{
    can_be_spared, has_no_candidate, lacks_candidate, standby, stands_in,
};
use crate::features::planned_work::state::request::{Request, RequestKind, RequestOutcome, Step};
use crate::features::planned_work::target::switchover_target;
use crate::features::settings::pending::{PendingRestart, format_pending};
use crate::features::slots::state::{PermanentSlot, pending_name};

/// Restarts every member with a pending restart: the standbys first, then the primary, by
/// switchover if possible. A primary with unlogged tables is restarted in place, which keeps them.
///
/// Parameters that recovery cannot lower reverse the order: the primary is restarted in place to
/// record them, and the standbys follow. A member that is down is left out: it starts with the
/// current parameters.
pub fn restart_pending(view: &ClusterView) -> Verdict {
    open_request(view).map_or(Verdict::Pass, |request| advance(view, request))
}

fn open_request<'a>(view: &ClusterView<'a>) -> Option<&'a Request> {
    let mut open = view.state.open_requests().into_iter();
    open.find(|request| request.kind == RequestKind::RestartPending)
}

/// Why the open rolling restart cannot begin its next step yet.
pub fn delay(view: &ClusterView) -> Option<String> {
    let asked = issued_requests(view.state, open_request(view)?);
    match next(view, &asked, &Absent::now(view)) {
        Err(NotReady::Temporary(why)) if !asked.iter().any(|it| it.is_open()) => Some(why),
        _ => None,
    }
}

/// Why the restarts that may be due are not safe while these members are down.
pub(crate) fn obstacle(view: &ClusterView, down: &Absent) -> Option<String> {
    let holder = &view.state.granted()?.holder;
    let risk = view.state.databases().find_map(|(name, _)| {
        if down.contains(name) || pending(view, name).is_ok_and(|left| left.is_empty()) {
            None
        } else if name == holder {
            lacks_candidate(view, holder, down)
                .then(|| format!("no standby can take over from {name}"))
        } else {
            stands_in(view, name, down).then(|| {
                format!("commits would wait or lose their synchronous copy while {name} restarts")
            })
        }
    })?;
    let mut standbys = view.state.databases().map(|(name, _)| name);
    let absent =
        standbys.find(|it| down.contains(it) && !view.state.maintenance.contains_key(*it))?;
    Some(format!(
        "{down}, so {risk}; start {absent}, or accept that with `clusterctl maintenance on {absent} \
         --force`, then repeat the command"
    ))
}

fn advance(view: &ClusterView, request: &Request) -> Verdict {
    // The next member would probably fail in the same way.
    for (name, _) in view.state.databases() {
        if let Some(Err(why)) = view.fresh(name).and_then(restart_result) {
            return fail(request, why);
        }
    }
    let asked = issued_requests(view.state, request);
    if asked.iter().any(|step_request| step_request.is_open()) {
        return Verdict::Pass;
    }
    for step_request in &asked {
        if let Step::Ended(RequestOutcome::Failed { why }) = &step_request.step {
            return fail(
                request,
                format!("{} failed: {why}", step_request.kind.verb()),
            );
        }
    }
    let down = Absent::lasting(view);
    let next = match next(view, &asked, &down) {
        Ok(NextStep::Finished) => return done(request, summary(view, &asked, &down)),
        Ok(next) => next,
        Err(NotReady::Permanent(why)) => return fail(request, why),
        Err(NotReady::Temporary(why)) => {
            let restarted = asked.last().and_then(|it| it.kind.named_member());
            return if stalled_for(view, request, restarted) > START_LIMIT {
                fail(request, why)
            } else {
                Verdict::Pass
            };
        }
    };
    let (member, kind, parameters) = match next {
        NextStep::Restart(member) => (member.clone(), RequestKind::Restart { member }, None),
        NextStep::Lower(member, parameters) => (
            member.clone(),
            RequestKind::Restart { member },
            Some(parameters),
        ),
        NextStep::SwitchOver { from, to } => (from, RequestKind::Switchover { to: Some(to) }, None),
        NextStep::Finished => return Verdict::Pass,
    };
    // Record the step before issuing its request, so that a new leader repeats the same request.
    let number = asked.len() + 1;
    let step = Step::Rolling {
        member: member.clone(),
        number: u32::try_from(number).unwrap_or(u32::MAX),
    };
    let reason = Reason::OnRequest(format!("restart --pending: {} of {member}", kind.verb()));
    if request.step != step {
        let id = request.id.clone();
        return propose(Command::Step { id, step }, reason);
    }
    let id = RequestId(format!("{}.{number}", request.id));
    // The history shows why the primary is restarted in place instead of switched over.
    let by = match parameters {
        Some(parameters) => format!("{} (restart --pending; lowers {parameters})", request.by),
        None => format!("{} (restart --pending)", request.by),
    };
    propose(Command::Ask { id, kind, by }, reason)
}

/// The requests that this rolling restart has issued, in order.
fn issued_requests<'a>(state: &'a ClusterState, request: &Request) -> Vec<&'a Request> {
    let prefix = format!("{}.", request.id);
    let mut asked: Vec<&Request> = state
        .requests
        .values()
        .filter(|issued| issued.id.0.starts_with(&prefix) && issued.index >= request.index)
        .collect();
    asked.sort_by_key(|issued| issued.index);
    asked
}

fn summary(view: &ClusterView, asked: &[&Request], down: &Absent) -> String {
    let mut texts: Vec<String> = asked
        .iter()
        .filter_map(|request| match &request.step {
            Step::Ended(RequestOutcome::Done { text }) => Some(text.clone()),
            _ => None,
        })
        .collect();
    for (name, _) in view.state.databases() {
        if down.contains(name) {
            texts.push(format!("{name} is unreachable and was left out"));
        }
        let left = pending(view, name).unwrap_or_default();
        let is_late = view.state.granted().is_none() || replays_late(view, name);
        if is_late && !left.is_empty() {
            texts.push(format!(
                "restart {name} once it has replayed {}",
                format_pending(&left)
            ));
        }
    }
    if texts.is_empty() {
        "no member has a pending restart".to_owned()
    } else {
        texts.join("; ")
    }
}

enum NextStep {
    Restart(MemberName),
    /// Restart the primary in place to lower the listed parameters.
    Lower(MemberName, String),
    SwitchOver {
        from: MemberName,
        to: MemberName,
    },
    Finished,
}

enum NotReady {
    /// The condition may clear.
    Temporary(String),
    /// The condition is permanent.
    Permanent(String),
}

/// A standby cluster has no commits to protect. Its leader is restarted last, and lowered values wait
/// for the upstream primary.
fn next_in_standby_cluster(
    view: &ClusterView,
    asked: &[&Request],
    down: &Absent,
) -> Result<NextStep, NotReady> {
    let mut due = Vec::new();
    for (name, _) in view.state.databases().filter(|(it, _)| !down.contains(it)) {
        let mut parameters = pending(view, name)?;
        parameters.retain(|parameter| !parameter.is_held);
        if !parameters.is_empty() {
            only_once(asked, name, &parameters)?;
            due.push(name);
        }
    }
    let leader = view.state.current_standby_leader();
    let next = due.into_iter().min_by_key(|name| Some(*name) == leader);
    Ok(next.cloned().map_or(NextStep::Finished, NextStep::Restart))
}

/// A package may have been installed just before the request, so each member must look again.
fn require_recent_checks(view: &ClusterView) -> Result<(), NotReady> {
    let requested = open_request(view).map(|request| request.index);
    let is_outdated = |name: &MemberName| {
        let report = view.fresh(name);
        let checked =
            report.and_then(|it| it.health.settings.pending_restart.as_ref()?.after_index);
        checked.is_some_and(|index| Some(index) < requested)
    };
    match view.state.databases().find(|(name, _)| is_outdated(name)) {
        Some((name, _)) => Err(NotReady::Temporary(format!(
            "{name} is checking whether it needs a restart"
        ))),
        None => Ok(()),
    }
}

fn next(view: &ClusterView, asked: &[&Request], down: &Absent) -> Result<NextStep, NotReady> {
    require_recent_checks(view)?;
    if view.state.settings.standby_cluster.is_some() {
        return next_in_standby_cluster(view, asked, down);
    }
    let epoch_state = view
        .state
        .granted()
        .filter(|epoch_state| epoch_state.is_activated);
    let Some(epoch_state) = epoch_state else {
        return Err(NotReady::Temporary("there is no active primary".to_owned()));
    };
    let mut pending_changes = BTreeMap::new();
    for (name, _) in view.state.databases() {
        if *name == epoch_state.holder || !down.contains(name) {
            pending_changes.insert(name, pending(view, name)?);
        }
    }
    if let Some(why) = obstacle(view, down) {
        return Err(NotReady::Permanent(why));
    }
    let holder = &epoch_state.holder;
    let own = pending_changes.remove(holder).unwrap_or_default();
    let held: Vec<&PendingRestart> = own
        .iter()
        .copied()
        .filter(|parameter| parameter.is_held)
        .collect();
    let stays = view.state.never_promoted(holder).is_none();
    if stays && !held.is_empty() {
        // A standby cannot replay with a lower value than the primary's, so increases reach the
        // standbys first.
        if let Some(next) = next_standby(
            view,
            epoch_state,
            asked,
            &pending_changes,
            down,
            PendingRestart::raises,
        )? {
            return Ok(next);
        }
        only_once(asked, holder, &own)?;
        return Ok(NextStep::Lower(holder.clone(), format_pending(&held)));
    }
    let is_due = |parameter: &PendingRestart| !parameter.is_held;
    if let Some(next) = next_standby(view, epoch_state, asked, &pending_changes, down, is_due)? {
        return Ok(next);
    }
    all_recorded(view, epoch_state, &pending_changes)?;
    if own.is_empty() {
        return Ok(NextStep::Finished);
    }
    only_once(asked, holder, &own)?;
    if view.state.databases().count() == 1 || stays && has_unlogged(view, holder) {
        return Ok(NextStep::Restart(holder.clone()));
    }
    match switchover_target(view, None) {
        Ok(to) => Ok(NextStep::SwitchOver {
            from: holder.clone(),
            to,
        }),
        // All standbys stream but none may be promoted, so restart in place.
        Err(_) if has_no_candidate(view, holder, down) => Ok(NextStep::Restart(holder.clone())),
        Err(why) => Err(NotReady::Temporary(why)),
    }
}

fn has_unlogged(view: &ClusterView, primary: &MemberName) -> bool {
    let checked = view
        .fresh(primary)
        .and_then(|it| it.health.settings.pending_restart.as_ref());
    checked.is_some_and(|checked| checked.has_unlogged)
}

/// The pending parameter changes of each standby.
type PendingChanges<'a> = BTreeMap<&'a MemberName, Vec<&'a PendingRestart>>;

/// The first standby with a pending change that matches the predicate.
fn next_standby(
    view: &ClusterView,
    epoch_state: &EpochState,
    asked: &[&Request],
    pending_changes: &PendingChanges,
    down: &Absent,
    matches: impl Fn(&PendingRestart) -> bool,
) -> Result<Option<NextStep>, NotReady> {
    for (name, parameters) in pending_changes {
        let parameters: Vec<_> = parameters
            .iter()
            .copied()
            .filter(|parameter| matches(parameter))
            .collect();
        if !parameters.is_empty() {
            only_once(since_lowered(asked, &epoch_state.holder), name, &parameters)?;
            if !can_be_spared(view, name, down) {
                let why = format!("too few synchronous standbys would remain without {name}");
                return Err(NotReady::Temporary(why));
            }
            return Ok(Some(NextStep::Restart((*name).clone())));
        }
    }
    Ok(None)
}

/// The requests issued since the primary recorded lowered parameters. Only then can a standby start
/// with them, and it may already have been restarted for other changes.
fn since_lowered<'a, 'b>(asked: &'a [&'b Request], holder: &MemberName) -> &'a [&'b Request] {
    let restarts_primary = |request: &&Request| was_restarted(&[*request], holder);
    let from = asked
        .iter()
        .rposition(restarts_primary)
        .map_or(0, |index| index + 1);
    &asked[from..]
}

/// Waits for standbys to replay the primary's lowered parameters, after which they need a restart.
/// A standby configured below the primary's value is not waited for, because it keeps the primary's
/// value. Nor is one that replays late.
fn all_recorded(
    view: &ClusterView,
    epoch_state: &EpochState,
    pending_changes: &PendingChanges,
) -> Result<(), NotReady> {
    let known = view.fresh(&epoch_state.holder).map(|report| &report.health);
    let known = known.and_then(|health| health.settings.pending_restart.as_ref());
    for (name, parameters) in pending_changes {
        if replays_late(view, name) {
            continue;
        }
        for parameter in parameters.iter().filter(|parameter| parameter.is_held) {
            let has = known.and_then(|known| known.runs_with.get(&parameter.name));
            let wanted: Option<u32> = parameter.to.parse().ok();
            if wanted >= has.copied() {
                return Err(NotReady::Temporary(format!(
                    "{name} has not replayed the change {parameter} yet"
                )));
            }
        }
    }
    Ok(())
}

/// Whether the member is a delayed or archive-only standby.
fn replays_late(view: &ClusterView, name: &MemberName) -> bool {
    standby(view, name).is_some_and(|it| it.is_archive_only || view.state.waits_to_replay(name, it))
}

/// The member's pending parameter changes; an error while it is unhealthy or has not reported them.
fn pending<'a>(
    view: &'a ClusterView,
    name: &MemberName,
) -> Result<Vec<&'a PendingRestart>, NotReady> {
    let not_ready = |problem: &str| NotReady::Temporary(format!("{name} {problem}"));
    let report = view
        .fresh(name)
        .ok_or_else(|| not_ready("is unreachable"))?;
    let granted = view.state.granted();
    let is_holder = granted.is_some_and(|epoch_state| epoch_state.holder == *name);
    let started_unix_ms = match &report.postgres {
        PostgresStatus::Primary(primary) if is_holder => primary.started_unix_ms,
        PostgresStatus::Standby(standby) if !is_holder => {
            let replicates = view.state.is_replicating(name, standby);
            let follows = standby.follows.as_ref().map(|upstream| upstream.epoch);
            let is_attached = match granted {
                Some(epoch_state) => replicates && follows == Some(epoch_state.epoch),
                // The leader of a warm site reads the archive.
                None => replicates || standby.archive_silent_for_ms.is_some(),
            };
            if !is_attached {
                return Err(not_ready("is not streaming from the primary"));
            }
            standby.started_unix_ms
        }
        other => return Err(not_ready(&format!("is {}", other.as_str()))),
    };
    if let Some(slot) = unprepared_slot(view, report) {
        return Err(not_ready(&format!("is still preparing slot {slot}")));
    }
    let revision = report
        .health
        .settings
        .effect
        .as_ref()
        .and_then(|it| it.revision);
    if revision.is_some_and(|revision| revision < view.state.settings_revision()) {
        return Err(not_ready("has not loaded the latest settings"));
    }
    let known = report.health.settings.pending_restart.as_ref();
    match known.filter(|known| known.of_unix_ms == started_unix_ms) {
        Some(known) => Ok(known.what.iter().collect()),
        None => Err(not_ready("has not reported its pending restart status yet")),
    }
}

/// A new logical slot that may yet give the member a pending restart. The primary creates it first.
fn unprepared_slot<'a>(view: &'a ClusterView, report: &MemberReport) -> Option<&'a String> {
    // A delayed standby may not even have the slot's database yet.
    if replays_late(view, &report.member) {
        return None;
    }
    let primary = &view
        .fresh(&view.state.granted()?.holder)?
        .health
        .slots
        .observed;
    let slots = view.state.settings.slots.iter();
    let logical = slots.filter(|(_, slot)| **slot != PermanentSlot::Physical);
    logical.map(|(name, _)| name).find(|name| {
        let is_broken = primary
            .iter()
            .any(|slot| slot.name == **name && slot.trouble.is_some());
        let is_listed = report
            .pending_restart()
            .iter()
            .any(|change| change.name == pending_name(name));
        let own = report
            .health
            .slots
            .observed
            .iter()
            .find(|slot| slot.is_permanent && slot.name == **name);
        !is_broken && !is_listed && own.is_none_or(|slot| slot.needs_restart)
    })
}

/// Fails if the member was already restarted and still has these pending changes.
fn only_once(
    asked: &[&Request],
    name: &MemberName,
    parameters: &[&PendingRestart],
) -> Result<(), NotReady> {
    if !was_restarted(asked, name) {
        return Ok(());
    }
    Err(NotReady::Permanent(format!(
        "{name} still has a pending restart after being restarted: {}",
        format_pending(parameters)
    )))
}

fn was_restarted(asked: &[&Request], name: &MemberName) -> bool {
    asked.iter().any(|request| match &request.kind {
        RequestKind::Restart { member } => member == name,
        _ => false,
    })
}
