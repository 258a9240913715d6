//! Chooses the member that runs a backup, verification, prune or snapshot.

use super::state::run::{BackupRun, RunKind};
use crate::base::{MemberName, PostgresStatus};
use crate::cluster::report::MemberReport;
use crate::cluster::state::ClusterState;
use crate::cluster::view::ClusterView;
use crate::features::snapshots::state::Stage;

/// A job that any suitable member can run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CopyJob {
    /// A job that uses the repository.
    Run(RunKind),
    /// A cluster snapshot.
    Snapshot,
}

/// How a member's attempts went since the job last succeeded anywhere, best first.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Attempt {
    Resumable,
    None,
    FailedAt(u64),
}

/// The best member for a job. In order of importance, it has no integrity finding, can resume the
/// job or has not just failed at it, and is a standby. `preferred` wins a tie.
pub fn choose<'a>(
    view: &'a ClusterView,
    job: CopyJob,
    preferred: Option<&MemberName>,
) -> Option<&'a MemberReport> {
    let succeeded_at = last_success(view.state, job);
    able(view, job).min_by_key(|report| {
        let failed_at = last_failure(view.state, job, report);
        let attempt = match failed_at.filter(|_| failed_at > succeeded_at) {
            Some(_) if can_resume(view.state, job, report) => Attempt::Resumable,
            Some(at) => Attempt::FailedAt(at),
            None => Attempt::None,
        };
        let (_, cost, leads) = rank(view, report);
        let is_last_resort = is_last_resort(view.state, job, report);
        let is_other = preferred != Some(&report.member);
        (is_last_resort, attempt, cost, failed_at, is_other, leads)
    })
}

/// Whether a member other than `except` can run the job and has no integrity finding. Only if none
/// can is a member with a finding copied.
pub fn has_intact_alternative(view: &ClusterView, job: CopyJob, except: &MemberName) -> bool {
    able(view, job)
        .any(|report| report.member != *except && !is_last_resort(view.state, job, report))
}

/// A member that keeps failing ranks with the corrupt ones, because a marked backup is better than none.
fn is_last_resort(state: &ClusterState, job: CopyJob, report: &MemberReport) -> bool {
    let keeps_failing =
        job == CopyJob::Run(RunKind::Backup) && failed_backups(state, &report.member).count() > 1;
    keeps_failing || report.health.is_corrupt()
}

/// The member's failed runs since a scheduled backup last succeeded, newest first.
fn failed_backups<'a>(
    state: &'a ClusterState,
    member: &'a MemberName,
) -> impl Iterator<Item = &'a BackupRun> {
    let recent = state
        .runs(RunKind::Backup)
        .rev()
        .take_while(|run| !run.is_success());
    recent.filter(move |run| run.backup_member == *member && !run.is_open())
}

/// The members that can run the job now, by name.
pub(crate) fn able<'a>(
    view: &'a ClusterView,
    job: CopyJob,
) -> impl Iterator<Item = &'a MemberReport> {
    view.state.databases().filter_map(move |(name, _)| {
        copy_cost(view, name)?;
        let report = view.fresh(name)?;
        let health = &report.health;
        let is_able = match job {
            CopyJob::Snapshot => true,
            CopyJob::Run(RunKind::Backup) => {
                let is_primary = view.state.granted()?.holder == *name;
                health.backups.has_repository
                    && (is_primary || !health.backups.backs_up_primary_only)
            }
            CopyJob::Run(RunKind::Verify | RunKind::Prune) => {
                health.backups.has_repository && health.backups.reads_repository
            }
        };
        is_able.then_some(report)
    })
}

/// Whether the member is corrupt, its cost, and whether it is the Raft leader. Lower is better.
pub(super) fn rank(view: &ClusterView, report: &MemberReport) -> (bool, Option<u8>, bool) {
    let member = view.state.members.get(&report.member);
    let leads = member.is_some_and(|member| member.node == view.me);
    (
        report.health.is_corrupt(),
        copy_cost(view, &report.member),
        leads,
    )
}

fn last_success(state: &ClusterState, job: CopyJob) -> Option<u64> {
    let CopyJob::Run(kind) = job else {
        let completed = state.snapshots.values().filter(|it| it.file().is_some());
        return completed.map(|snapshot| snapshot.at_unix_ms).max();
    };
    let scheduled = state
        .newest_success(kind)
        .and_then(|run| Some(run.ended()?.0));
    let stored = state.catalogue.iter().filter(|_| kind.is_backup());
    stored
        .map(|backup| backup.ended_unix_ms.unsigned_abs())
        .chain(scheduled)
        .max()
}

/// When the member's latest attempt failed. A change of primary fails jobs through no fault of their
/// member, so runs of earlier epochs do not count.
fn last_failure(state: &ClusterState, job: CopyJob, report: &MemberReport) -> Option<u64> {
    let CopyJob::Run(kind) = job else {
        let own = state
            .snapshots
            .values()
            .filter(|it| it.backup_member == report.member);
        let last = own.max_by_key(|snapshot| snapshot.index)?;
        let has_failed = matches!(last.stage, Stage::Failed { .. });
        return (has_failed && last.epoch == state.epoch()).then_some(last.at_unix_ms);
    };
    let last = state
        .runs(kind)
        .rfind(|run| run.backup_member == report.member);
    let scheduled = last
        .filter(|run| run.epoch == state.epoch())
        .and_then(|run| run.failed_at());
    let reported = report
        .health
        .backups
        .failed_backup
        .filter(|_| kind.is_backup());
    scheduled.max(reported.map(|failure| failure.at_unix_ms))
}

/// Whether the member's failed backup was only interrupted.
fn can_resume(state: &ClusterState, job: CopyJob, report: &MemberReport) -> bool {
    if job != CopyJob::Run(RunKind::Backup) {
        return false;
    }
    // Whatever keeps interrupting a member must not use up all attempts.
    let mut own = failed_backups(state, &report.member);
    let has_restarted = own
        .next()
        .is_some_and(|run| run.daemon_start != report.daemon_start);
    let reported = report.health.backups.failed_backup;
    own.next().is_none() && reported.map_or(has_restarted, |failure| failure.is_resumable)
}

/// The relative cost of copying this member's database: lower for a streaming standby than for the
/// primary. `None` if it cannot be copied now.
pub(crate) fn copy_cost(view: &ClusterView, name: &MemberName) -> Option<u8> {
    let epoch_state = view.state.followable()?;
    match &view.fresh(name)?.postgres {
        PostgresStatus::Standby(standby) => {
            let follows = standby.follows.as_ref()?;
            let streams = standby.receiver.as_ref()?.is_streaming;
            // A copy of a delayed standby is as old as its delay.
            let cost = if view.state.waits_to_replay(name, standby) {
                2
            } else {
                0
            };
            (streams && follows.epoch == epoch_state.epoch).then_some(cost)
        }
        PostgresStatus::Primary(primary) => (primary.timeline == epoch_state.timeline).then_some(1),
        PostgresStatus::Unknown { .. }
        | PostgresStatus::Empty
        | PostgresStatus::Unusable { .. }
        | PostgresStatus::Stopped(_)
        | PostgresStatus::Starting { .. }
        | PostgresStatus::Unresponsive { .. }
        | PostgresStatus::Stopping => None,
    }
}
