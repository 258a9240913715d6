//! Leader rule: assigns scheduled backup, verification and pruning jobs to members.
//!
//! A missed job (no leader, or no eligible member) runs once as soon as possible.

use std::time::Duration;

use super::runner::{self, CopyJob, copy_cost};
use super::state::job::JobId;
use super::state::run::{BackupOutcome, BackupRun, MAX_RUN_ATTEMPTS, RunKind};
use crate::base::MemberName;
use crate::cluster::command::Command;
use crate::cluster::reason::Reason;
use crate::cluster::verdict::{Verdict, propose};
use crate::cluster::view::ClusterView;
use crate::features::sites::state::HandoffStep;
use crate::features::snapshots::leader::UNREACHABLE_LIMIT;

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
    // The first backup of a promoted site is the parent of the scheduled one.
    let handoff = view.state.site.handoff.as_ref();
    let is_protecting = handoff.is_some_and(|it| it.is_running(HandoffStep::Protection));
    let is_upgrading = view
        .state
        .upgrade_stage()
        .is_some_and(|it| it.holds_grants());
    let is_held = view.state.pause.is_some() || view.state.shutdown.is_some();
    if is_held || !is_open || !has_all_reports || is_protecting || is_upgrading {
        return Verdict::Pass;
    }
    let Some(due_unix_ms) = due_time(view, kind) else {
        return Verdict::Pass;
    };
    let Some(report) = runner::choose(view, CopyJob::Run(kind), None) else {
        let access = match kind {
            RunKind::Backup => "",
            RunKind::Verify | RunKind::Prune => " that it can read ([backup] identity)",
        };
        return Verdict::Wait(Reason::BackupWaits(format!(
            "{}: no reachable member has both a [backup] repository{access} and a running PostgreSQL",
            kind.key()
        )));
    };
    let begin = Command::BeginBackup {
        what: kind,
        due_unix_ms,
        backup_member: report.member.clone(),
        daemon_start: report.daemon_start.clone(),
    };
    propose(begin, Reason::BackupDue(report.member.clone()))
}

fn fail_if_unreachable(view: &ClusterView, run: &BackupRun) -> Verdict {
    if view.silent_for(&run.backup_member) < UNREACHABLE_LIMIT {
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
pub(crate) fn due_time(view: &ClusterView, kind: RunKind) -> Option<u64> {
    let now = view.wall_unix_ms?;
    let settings = &view.state.settings;
    // An upgrade needs a verified backup even without a schedule.
    let is_able = || runner::able(view, CopyJob::Run(kind)).next().is_some();
    let upgraded = view.state.due_after_upgrade(kind).filter(|_| is_able());
    let latest = kind.schedule(settings).latest(now).max(upgraded)?;
    let is_first_missing = kind != RunKind::Backup
        && (upgraded.is_some() || !settings.backup_schedule.is_off())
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

/// The member that checks the WAL archive for gaps: one that can run a verification. If none
/// has the private key, another checks that the backups exist. Members with the same reports agree
/// on the result.
pub fn archive_checker(view: &ClusterView) -> Option<MemberName> {
    let best = |kind| {
        runner::able(view, CopyJob::Run(kind)).min_by_key(|report| runner::rank(view, report))
    };
    let checker = best(RunKind::Verify).or_else(|| best(RunKind::Backup))?;
    Some(checker.member.clone())
}

/// The member that updates an off-site copy: one that has it configured, preferably a standby.
/// Objects are copied as they are stored, so it needs no private key.
pub fn copier(view: &ClusterView, copy: &JobId) -> Option<MemberName> {
    let able = view.state.databases().filter_map(|(name, _)| {
        view.fresh(name)?.health.backups.job_records.get(copy)?;
        Some((copy_cost(view, name)?, name))
    });
    able.min().map(|(_, name)| name.clone())
}
