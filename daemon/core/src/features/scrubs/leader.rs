//! Rule: records corruption and, with `corruption_policy = repair`, repairs it.
//!
//! A repair consists of ordinary requests: a switchover if the member is the primary, then a reinit
//! from a primary that was scrubbed after the corruption was recorded.

use super::state::{CorruptionPolicy, Reference};
use crate::base::durability::Mode;
use crate::base::finding::Code;
use crate::base::{MemberName, PostgresStatus, RequestId};
use crate::cluster::command::Command;
use crate::cluster::conflicts::{self, Start};
use crate::cluster::reason::Reason;
use crate::cluster::report::MemberReport;
use crate::cluster::state::ClusterState;
use crate::cluster::verdict::{Verdict, propose};
use crate::cluster::view::ClusterView;
use crate::features::backups::state::run::{BackupOutcome, RunKind};
use crate::features::planned_work::leader::attempts::{self, NoAttempt};
use crate::features::planned_work::leader::requests::{self, STEP_LIMIT};
use crate::features::planned_work::leader::schedules;
use crate::features::planned_work::state::request::{Request, RequestKind, RequestOutcome, Step};
use crate::features::planned_work::target;
use crate::features::replication::{cloning, delayed};

/// Why a corrupt member is not being repaired now.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
enum Blocked {
    #[error("wait for the scrub, which confirms or clears this (`clusterctl scrub --status`)")]
    Unconfirmed,
    #[error("every copy is corrupt, so nothing is changed; the newest verified backup is {0}")]
    NoIntactCopy(String),
    #[error(
        "every copy is corrupt, so nothing is changed; no verified backup is on record, so run `clusterd-backup verify`"
    )]
    NoIntactCopyOrBackup,
    #[error("{0}; run `clusterctl reinit {1}`, after a switchover if it is the primary")]
    Manual(&'static str, MemberName),
    #[error("the repair is waiting: {0}")]
    Waiting(String),
    #[error("a repair is in progress")]
    InProgress,
}

/// Records or clears corruption and requests the next repair step.
pub fn decide(view: &ClusterView) -> Verdict {
    if let Some(verdict) = abort_reinit(view).or_else(|| update_record(view)) {
        return verdict;
    }
    let mut waiting = None;
    for (name, _) in view.state.databases() {
        if !view.is_corrupt(name) {
            continue;
        }
        match next_request(view, name) {
            Ok(command) => return propose(command, Reason::RepairCorruption(name.clone())),
            Err(blocked) => {
                waiting.get_or_insert_with(|| Reason::DataCorrupt(format!("{name}: {blocked}")));
            }
        }
    }
    waiting.map_or(Verdict::Pass, Verdict::Wait)
}

/// What happens next to a corrupt member, or what the operator should do.
pub fn remedy(view: &ClusterView, name: &MemberName) -> String {
    let blocked = next_request(view, name).err();
    blocked.unwrap_or(Blocked::InProgress).to_string()
}

/// Why a member cannot start a scrub now.
pub fn scrub_obstacle(report: &MemberReport) -> Option<String> {
    if report.health.scrubs.integrity.is_none() {
        Some("this clusterd version does not support scrubbing".to_owned())
    } else if schedules::started(&report.postgres).is_none() {
        Some(format!(
            "PostgreSQL state is \"{}\"",
            report.postgres.as_str()
        ))
    } else {
        None
    }
}

/// The other members that have data, with delayed standbys last.
pub fn references(view: &ClusterView, me: &MemberName) -> Vec<Reference> {
    let report = |name| {
        let seen = view.reports.get(name)?;
        (seen.age <= view.times.lease).then_some(&*seen.report)
    };
    let is_attached = report(me).is_some_and(|own| is_in_history(view.state, own));
    let mut found = Vec::new();
    for (name, _) in view.state.databases().filter(|(name, _)| *name != me) {
        let obstacle = match report(name) {
            None => Some("it is unreachable"),
            Some(other) if matches!(other.postgres, PostgresStatus::Empty) => continue,
            Some(other) if !is_in_history(view.state, other) => Some("it is not replicating"),
            Some(_) => (!is_attached).then_some("this member is not replicating"),
        };
        let is_delayed = delayed::apply_delay(&view.state.settings, name).is_some()
            || matches!(
                        report(name).map(|other| &other.postgres),
                        Some(PostgresStatus::Standby(standby)) if standby.is_archive_only || standby.replay_paused
            );
        found.push(Reference {
            member: name.clone(),
            epoch: view.state.epoch(),
            is_delayed,
            obstacle,
        });
    }
    found.sort_by_key(|reference| reference.is_delayed);
    found
}

/// Whether the member runs, and its WAL has not diverged from the cluster's.
fn is_in_history(state: &ClusterState, report: &MemberReport) -> bool {
    let current = state.followable();
    if let PostgresStatus::Primary(primary) = &report.postgres {
        return current
            .is_some_and(|it| it.holder == report.member && it.timeline == primary.timeline);
    }
    let PostgresStatus::Standby(standby) = &report.postgres else {
        return false;
    };
    match current {
        Some(current) => standby
            .follows
            .as_ref()
            .is_some_and(|it| it.epoch == current.epoch),
        None => state.standby_leader.as_ref().is_some_and(|leader| {
            let streams = standby.receiver.as_ref().is_some_and(|it| it.is_streaming);
            streams || standby.is_archive_only || *leader == report.member
        }),
    }
}

fn update_record(view: &ClusterView) -> Option<Verdict> {
    view.state.databases().find_map(|(name, _)| {
        let integrity = view.fresh(name)?.integrity()?;
        let member = name.clone();
        if view.state.integrity.corrupt.contains_key(name) {
            let reason = Reason::CorruptionCleared(name.clone());
            let is_clean = integrity.is_verified_since(0);
            return is_clean.then(|| propose(Command::ClearCorruption { member }, reason));
        }
        let damage = integrity
            .damage
            .as_ref()
            .filter(|damage| damage.is_confirmed)?;
        let detail = damage.detail.clone();
        let reason = Reason::DataCorrupt(format!("{name}: {detail}"));
        Some(propose(
            Command::RecordCorruption { member, detail },
            reason,
        ))
    })
}

/// Ends a reinit that has no acceptable source, and a repair whose clone fails: the old copy is
/// stopped for as long as the request is open.
fn abort_reinit(view: &ClusterView) -> Option<Verdict> {
    let primary = &view.state.granted()?.holder;
    let source = view.fresh(primary)?;
    let mut open = view
        .state
        .requests
        .values()
        .filter(|request| request.is_open());
    open.find_map(|request| {
        let RequestKind::Reinit { member, from_backup: false, from_primary, .. } = &request.kind else {
            return None;
        };
        let cause = if request.is_repair() {
            let index = view.state.integrity.corrupt.get(member)?;
            if is_verified(view, primary, *index) {
                clone_error(view, request, member)?
            } else {
                format!("the primary {primary} is not verified")
            }
        } else if !from_primary
            && source.is_confirmed_corrupt()
            && other_standbys(view, member).all(|name| view.is_corrupt(name))
        {
            format!("the primary {primary} is corrupt and no intact standby is streaming; use --from-backup")
        } else {
            return None;
        };
        Some(requests::fail(request, cause))
    })
}

fn clone_error(view: &ClusterView, request: &Request, member: &MemberName) -> Option<String> {
    // At first the checks may still describe an earlier attempt.
    view.request_ages
        .get(&request.id)
        .filter(|age| **age > STEP_LIMIT)?;
    let report = view.fresh(member).filter(|report| report.busy.is_none())?;
    let problem = |check| report.health.status.checks.get(check)?.problem();
    let problem = problem(Code::Rejoin.name()).or_else(|| problem(Code::LastAction.name()))?;
    Some(problem.message.clone())
}

fn next_request(view: &ClusterView, name: &MemberName) -> Result<Command, Blocked> {
    let state = view.state;
    let waiting = |cause: &str| Blocked::Waiting(cause.to_owned());
    let manual = |cause| Err(Blocked::Manual(cause, name.clone()));
    let report = view
        .fresh(name)
        .ok_or_else(|| waiting("the member is unreachable"))?;
    if !report.is_confirmed_corrupt() {
        return Err(Blocked::Unconfirmed);
    }
    let is_lost = |name| {
        view.fresh(name)
            .is_some_and(MemberReport::is_confirmed_corrupt)
    };
    if state.databases().all(|(name, _)| is_lost(name)) {
        let backup = newest_verified_backup(state);
        return Err(backup.map_or(Blocked::NoIntactCopyOrBackup, Blocked::NoIntactCopy));
    }
    if state.settings.recovery.corruption_policy == CorruptionPolicy::Alert {
        return manual("corruption_policy is alert");
    }
    if state.settings.standby_cluster.is_some() {
        return manual("a standby cluster is not repaired automatically");
    }
    if delayed::apply_delay(&state.settings, name).is_some() {
        return manual("rebuilding a delayed standby would discard its older data");
    }
    require_idle(state, name)?;
    let index = state.integrity.corrupt.get(name);
    let index = *index.ok_or_else(|| waiting("not every member is upgraded and reporting"))?;
    let epoch = state.granted().filter(|epoch| epoch.is_activated);
    let primary = &epoch.ok_or_else(|| waiting("there is no primary"))?.holder;
    let kind = if primary == name {
        switchover(view, index)
    } else {
        reinit(view, report, primary, index)
    };
    let kind = kind.map_err(Blocked::Waiting)?;
    Ok(Command::Ask {
        id: next_attempt(view, name, index, &kind)?,
        kind,
        by: Request::BY_REPAIR.to_owned(),
    })
}

fn require_idle(state: &ClusterState, name: &MemberName) -> Result<(), Blocked> {
    let open = state.open_requests();
    if open.first().is_some_and(|request| request.is_repair()) {
        return Err(Blocked::InProgress);
    }
    let obstacle = conflicts::obstacle(state, Start::Repair, Some(name));
    obstacle.map_or(Ok(()), |cause| Err(Blocked::Waiting(cause)))
}

fn switchover(view: &ClusterView, index: u64) -> Result<RequestKind, String> {
    let is_eligible = |name: &MemberName| is_verified(view, name, index);
    if !view.state.databases().any(|(name, _)| is_eligible(name)) {
        return Err("no standby has passed a scrub yet".to_owned());
    }
    let to = Some(target::best_target(view, is_eligible)?);
    Ok(RequestKind::Switchover { to })
}

fn reinit(
    view: &ClusterView,
    report: &MemberReport,
    primary: &MemberName,
    index: u64,
) -> Result<RequestKind, String> {
    let scrub = view.fresh(primary).and_then(MemberReport::integrity);
    let scrub = scrub
        .filter(|integrity| integrity.is_verified_since(index))
        .and_then(|integrity| integrity.last_scrub.as_ref())
        .ok_or_else(|| format!("the primary {primary} has not passed a scrub yet"))?;
    let needed = scrub
        .coverage
        .bytes
        .saturating_sub(scrub.coverage.tablespace_bytes);
    if report
        .health
        .failover
        .free_bytes
        .is_some_and(|free| free < needed)
    {
        return Err(format!(
            "a second copy needs {needed} bytes of free disk space"
        ));
    }
    let settings = &view.state.settings;
    let others = other_standbys(view, &report.member);
    let others = others.filter(|name| view.state.sync_priority(name) > 0);
    if settings.mode == Mode::Strict && others.count() < settings.k_min as usize {
        return Err("in strict mode, commits would block while this standby is rebuilt".to_owned());
    }
    Ok(RequestKind::Reinit {
        member: report.member.clone(),
        from_backup: false,
        from_primary: true,
        force: false,
    })
}

/// The id of the next request.
fn next_attempt(
    view: &ClusterView,
    name: &MemberName,
    index: u64,
    kind: &RequestKind,
) -> Result<RequestId, Blocked> {
    let purpose = format!("repair-{index}-{}", kind.verb());
    let mut earlier = attempts::ids(&purpose).filter_map(|id| view.state.requests.get(&id));
    let is_done = |it: &Request| matches!(it.step, Step::Ended(RequestOutcome::Done { .. }));
    if !kind.moves_primary() && earlier.any(is_done) {
        let cause = "the rebuilt copy is corrupt too, so check the hardware first";
        return Err(Blocked::Manual(cause, name.clone()));
    }
    attempts::next(view, &purpose).map_err(|none| match none {
        NoAttempt::TooSoon => {
            Blocked::Waiting("the last attempt was under a minute ago".to_owned())
        }
        NoAttempt::Exhausted => {
            let cause = "the repair failed repeatedly (see `clusterctl history`)";
            Blocked::Manual(cause, name.clone())
        }
    })
}

fn is_verified(view: &ClusterView, name: &MemberName, index: u64) -> bool {
    let integrity = view.fresh(name).and_then(MemberReport::integrity);
    integrity.is_some_and(|integrity| integrity.is_verified_since(index))
}

/// The standbys other than `except` that stream from the primary.
fn other_standbys<'a>(
    view: &'a ClusterView,
    except: &'a MemberName,
) -> impl Iterator<Item = &'a MemberName> {
    view.reports.iter().filter_map(move |(name, seen)| {
        let streams = seen.age <= view.times.lease && cloning::follows(seen, view.state.granted()?);
        (streams && name != except).then_some(name)
    })
}

/// The newest backup in the catalog whose latest verification succeeded.
fn newest_verified_backup(state: &ClusterState) -> Option<String> {
    let is_verified = |id: &&String| {
        let latest = state.runs(RunKind::Verify).rfind(|run| {
            matches!(run.ended(), Some((_, BackupOutcome::Verified(found))) if found.backup.as_ref() == Some(id))
        });
        latest.is_some_and(|run| run.is_success())
    };
    state
        .catalogue
        .iter()
        .map(|backup| &backup.id)
        .rfind(is_verified)
        .cloned()
}
