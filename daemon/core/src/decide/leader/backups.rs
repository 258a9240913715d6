//! Leader rule: assigns scheduled backup, verification and pruning jobs to members.
//!
//! A missed job (no leader, or no eligible member) runs once as soon as possible.

use std::time::Duration;

use crate::change::Command;
use crate::model::MemberName;
use crate::model::backup::run::{BackupOutcome, BackupRun, MAX_RUN_ATTEMPTS, RunKind};
use crate::model::cluster::view::ClusterView;
use crate::model::operations::job::JobId;

use super::snapshots::{UNREACHABLE_LIMIT, copy_cost};
use super::{Verdict, propose};
use crate::decide::reason::Reason;

/// Minimum delay before a failed job is retried; long enough for a restart or failover to finish.
pub const RETRY_AFTER: Duration = Duration::from_secs(60);

/// Starts jobs that are due and fails jobs whose member is unreachable. One job of each kind runs
/// at a time, and a waiting job does not block the other kinds.
pub fn scheduled(view: &ClusterView) -> Verdict {
    let mut waiting = Verdict::Pass;
    for kind in RunKind::ALL {
        match decide_job(view, kind) {
            Verdict::Pass => {}
            Verdict::Wait(cause) => {
                if waiting == Verdict::Pass {
                    waiting = Verdict::Wait(cause);
                }
            }
            found @ (Verdict::Propose(..) | Verdict::Voters(..) | Verdict::Elect(..)) => {
                return found;
            }
        }
    }
    waiting
}

fn decide_job(view: &ClusterView, kind: RunKind) -> Verdict {
    if let Some(run) = view.state.open_run(kind) {
        return fail_if_unreachable(view, run);
    }
    let is_open = view
        .state
        .followable()
        .is_some_and(|epoch_state| epoch_state.is_activated);
    // A new leader has only its own report at first and would always choose itself.
    let has_all_reports = view.leading_for >= view.fresh_within();
    if view.state.pause.is_some() || !is_open || !has_all_reports {
        return Verdict::Pass;
    }
    let Some(due_unix_ms) = due_time(view, kind) else {
        return Verdict::Pass;
    };
    match choose_runner(view, kind) {
        Ok((backup_member, daemon_start)) => {
            let begin = Command::BeginBackup {
                what: kind,
                due_unix_ms,
                backup_member: backup_member.clone(),
                daemon_start,
            };
            propose(begin, Reason::BackupDue(backup_member))
        }
        Err(cause) => Verdict::Wait(Reason::BackupWaits(format!("{}: {cause}", kind.key()))),
    }
}

fn fail_if_unreachable(view: &ClusterView, run: &BackupRun) -> Verdict {
    let seen = view.reports.get(&run.backup_member);
    let silent = seen.map_or(view.leading_for, |seen| seen.age);
    if silent < UNREACHABLE_LIMIT {
        return Verdict::Pass;
    }
    let cause = format!(
        "{} became unreachable for {} s while running the job",
        run.backup_member,
        UNREACHABLE_LIMIT.as_secs()
    );
    let fail = Command::EndBackup {
        run: run.index,
        member: run.backup_member.clone(),
        outcome: BackupOutcome::Failed { why: cause },
    };
    propose(fail, Reason::BackupAbandoned(run.backup_member.clone()))
}

/// The scheduled time of the job to run now. If there was no run yet, this is the latest past time,
/// so the first job starts immediately. If backups are scheduled, verification and pruning wait for
/// the first one.
fn due_time(view: &ClusterView, kind: RunKind) -> Option<u64> {
    let now = view.wall_unix_ms?;
    let settings = &view.state.settings;
    let latest = kind.schedule(settings).latest(now)?;
    let is_first_missing = kind != RunKind::Backup
        && !settings.backup_schedule.is_off()
        && view.state.stored_backup().is_none();
    if is_first_missing {
        return None;
    }
    let Some(newest) = view.state.runs(kind).next_back() else {
        return Some(latest);
    };
    if newest.due_unix_ms < latest {
        return Some(latest);
    }
    let failed_at = newest.failed_at()?;
    let retry_ms = u64::try_from(RETRY_AFTER.as_millis()).unwrap_or(u64::MAX);
    let may_retry = newest.attempt < MAX_RUN_ATTEMPTS && now >= failed_at.saturating_add(retry_ms);
    may_retry.then_some(newest.due_unix_ms)
}

/// The member that checks the WAL archive for gaps: the one that would run a verification. If none
/// has the private key, another checks that the backups exist. Members with the same reports agree
/// on the result.
pub fn archive_checker(view: &ClusterView) -> Option<MemberName> {
    choose_runner(view, RunKind::Verify)
        .or_else(|_| choose_runner(view, RunKind::Backup))
        .ok()
        .map(|(name, _)| name)
}

/// The member that updates an off-site copy: one that has it configured, preferably a standby.
/// Objects are copied as they are stored, so it needs no private key.
pub fn copier(view: &ClusterView, copy: &JobId) -> Option<MemberName> {
    let able = view.state.databases().filter_map(|(name, _)| {
        view.fresh(name)?.health.job_records.get(copy)?;
        Some((copy_cost(view, name)?, name))
    });
    able.min().map(|(_, name)| name.clone())
}

/// Chooses the member for a job: a streaming standby, preferably not the Raft leader, or else the
/// primary. It needs a repository, and read access to it for verification and pruning.
fn choose_runner(view: &ClusterView, kind: RunKind) -> Result<(MemberName, String), String> {
    let all = view.state.databases();
    let holder = view.state.granted().map(|epoch_state| &epoch_state.holder);
    let can = all.filter_map(|(name, member)| {
        let cost = copy_cost(view, name)?;
        let report = view.fresh(name)?;
        let leads = member.node == view.me;
        let health = &report.health;
        let can = health.has_repository
            && match kind {
                RunKind::Backup => {
                    !health.is_corrupt() && (!health.backs_up_primary_only || holder == Some(name))
                }
                RunKind::Verify | RunKind::Prune => health.reads_repository,
            };
        can.then_some((
            (health.is_corrupt(), cost),
            leads,
            name,
            &report.daemon_start,
        ))
    });
    let best = can.min();
    best.map(|(_, _, name, start)| (name.clone(), start.clone()))
        .ok_or_else(|| {
            let requirement = match kind {
                RunKind::Backup => "a [backup] repository",
                RunKind::Verify | RunKind::Prune => {
                    "a [backup] repository that it can read ([backup] identity)"
                }
            };
            format!("no reachable member has both {requirement} and an intact, running PostgreSQL")
        })
}
