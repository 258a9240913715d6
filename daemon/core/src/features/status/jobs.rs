//! The last success and the state of every configured job. No decision depends on them.

use std::collections::BTreeSet;

use crate::base::Recurrence;
use crate::cluster::report::MemberReport;
use crate::cluster::state::ClusterState;
use crate::cluster::view::ClusterView;
use crate::features::backups::leader::due_time;
use crate::features::backups::state::job::{JobFailure, JobKind, JobRecord};
use crate::features::backups::state::run::RunKind;
use crate::features::drills::leader::{scheduled_since, window_of};
use crate::features::drills::state::{DrillKind, DrillOutcome};
use crate::features::settings::values::Settings;
use crate::features::snapshots::state::Stage;
use crate::legacy::stored_text::is_cancellation;

/// How late a scheduled job may start. This covers a failover.
const START_GRACE_MS: u64 = 300_000;
/// How long a job may run beyond its following scheduled time.
const RUN_GRACE_MS: u64 = 3_600_000;

/// One configured job.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Job {
    /// What it does.
    pub kind: JobKind,
    /// The copy's location, the webhook's name, the scrubbed member or the kind of drill.
    pub target: String,
    /// `None` means never.
    pub last_success_unix_ms: Option<u64>,
    /// Whether it needs attention.
    pub state: JobState,
}

/// Whether a job needs attention.
#[derive(Clone, Debug, PartialEq, Eq, strum::IntoStaticStr)]
#[strum(serialize_all = "lowercase")]
pub enum JobState {
    /// It has succeeded and is up to date.
    Ok,
    /// It is not late, but has never succeeded, has verified only backups that are gone, or awaits
    /// the check of a stop.
    Pending,
    /// It does not run in the site's current role, or in a restored copy without a repository.
    Inactive,
    /// Its last attempt failed, or it cannot run.
    Failing(JobFailure),
    /// It has not succeeded since it was due, at this time in Unix milliseconds.
    Overdue(u64),
    /// The repository has no backup.
    #[strum(serialize = "overdue")]
    NoBackup,
}

impl Job {
    fn new(kind: JobKind, target: &str, record: JobRecord, overdue: Option<u64>) -> Job {
        let state = match (record.failure, overdue, record.success) {
            (Some(failure), _, _) => JobState::Failing(failure),
            (None, Some(due), _) => JobState::Overdue(due),
            (None, None, Some(_)) => JobState::Ok,
            (None, None, None) => JobState::Pending,
        };
        Job {
            kind,
            target: target.to_owned(),
            last_success_unix_ms: record.success,
            state,
        }
    }

    fn active_if(mut self, is_active: bool) -> Job {
        if !is_active {
            self.state = JobState::Inactive;
        }
        self
    }

    /// Whether the last attempt failed, or the job cannot run.
    pub fn is_failing(&self) -> bool {
        matches!(self.state, JobState::Failing(_))
    }
}

/// Every job that is configured or has run. `now` is in Unix milliseconds.
pub fn jobs(view: &ClusterView, now: u64) -> Vec<Job> {
    let state = view.state;
    let primary = primary_report(view);
    let leader = state
        .member_of(view.me)
        .and_then(|(name, _)| view.fresh(name));
    let mut of_primary = Vec::from_iter(archive(view, primary));
    of_primary.extend(declared(view, JobKind::ArchiveCommand, primary));
    if let Some(outcome) = archiving_at_stop(state).filter(|it| *it != JobState::Ok) {
        for job in of_primary.iter_mut().filter(|job| !job.is_failing()) {
            job.state = outcome.clone();
        }
    }
    of_primary.extend(
        RunKind::ALL
            .into_iter()
            .filter_map(|kind| runs(view, kind, now)),
    );
    of_primary.extend(declared(view, JobKind::Copy, None));
    of_primary.extend(snapshots(state));
    let is_active = state.settings.standby_cluster.is_none();
    of_primary
        .into_iter()
        .map(|job| job.active_if(is_active))
        .chain(reports(view).filter_map(|report| scrubs(state, report, now)))
        .chain(
            DrillKind::ALL
                .into_iter()
                .filter_map(|kind| drills(state, kind, now)),
        )
        .chain(declared(view, JobKind::Webhook, leader))
        .collect()
}

/// The report of the primary, or of the last one while the cluster is stopped.
fn primary_report<'a>(view: &'a ClusterView) -> Option<&'a MemberReport> {
    let epoch = view.state.granted().or(view.state.stopped_epoch())?;
    view.fresh(&epoch.holder)
}

/// What the check of a stop found about the last WAL. No running archiver can report that.
fn archiving_at_stop(state: &ClusterState) -> Option<JobState> {
    let (ended, shutdown) = (state.stopped_epoch()?, state.shutdown.as_ref()?);
    Some(match &shutdown.problem {
        Some(why) if !state.final_wal.as_ref().is_some_and(|it| it.is_archived) => {
            JobState::Failing(JobFailure::on(&ended.holder, why))
        }
        _ if state.stops_standbys() => JobState::Ok,
        _ => JobState::Pending,
    })
}

/// Whether the cluster is stopped, and the repository has every commit.
pub fn is_archived_at_stop(view: &ClusterView) -> bool {
    archiving_at_stop(view.state) == Some(JobState::Ok)
        && archive(view, primary_report(view)).is_some_and(|job| !job.is_failing())
}

/// Old reports count too, so that a job does not disappear with an unreachable member.
fn reports<'a>(view: &ClusterView<'a>) -> impl Iterator<Item = &'a MemberReport> + use<'a> {
    let (names, reports) = (view.state.members.keys(), view.reports);
    names.filter_map(|name| Some(&*reports.get(name)?.report))
}

/// The merged records of all members.
pub fn reported(view: &ClusterView, kind: JobKind, target: &str) -> JobRecord {
    let id = kind.id(target);
    reports(view).map(|report| report.job_record(&id)).collect()
}

pub(crate) fn has_repository(view: &ClusterView) -> bool {
    reports(view).any(|report| report.health.backups.has_repository)
}

fn archive(view: &ClusterView, primary: Option<&MemberReport>) -> Option<Job> {
    let mut record = reported(view, JobKind::Archive, "");
    if let Some(MemberReport { member, health, .. }) = primary {
        let why = match &health.backups.archive {
            _ if !health.backups.has_repository => {
                Some("the primary has no backup repository".to_owned())
            }
            Some(archive) => {
                let why = archive.failure.as_ref().map(|failure| &failure.why);
                let why = why.or(archive.stream_failure.as_ref());
                why.map(|why| format!("{why} (WAL files waiting: {})", archive.waiting))
            }
            None => None,
        };
        let current = why.map(|why| JobFailure {
            member: Some(member.clone()),
            why,
        });
        let recorded = record
            .failure
            .filter(|it| it.member.as_ref() == Some(member));
        record.failure = current.or(recorded);
    }
    has_repository(view).then(|| Job::new(JobKind::Archive, "", record, None))
}

/// The jobs of this kind in any member's configuration. `runner` must have all of them.
fn declared(view: &ClusterView, kind: JobKind, runner: Option<&MemberReport>) -> Vec<Job> {
    let ids = reports(view).flat_map(|report| report.health.backups.job_records.keys());
    let targets: BTreeSet<&str> = ids.filter_map(|id| id.target(kind)).collect();
    let job = |target| {
        let (id, mut record) = (kind.id(target), reported(view, kind, target));
        // Members report the addition or removal of a setting at different times.
        let mut hosts = reports(view).filter_map(|report| report.health.status.host.as_ref());
        let is_in_file = kind != JobKind::Webhook
            || hosts.any(|host| host.items.contains_key(&format!("webhooks.{target}")));
        let lacking = runner
            .filter(|_| is_in_file)
            .filter(|report| !report.health.backups.job_records.contains_key(&id));
        let why = "this member must run it, but its configuration lacks it";
        let lacking = lacking.map(|report| JobFailure::on(&report.member, why));
        let obstacle = reports(view).find_map(|report| {
            let why = report
                .health
                .backups
                .job_records
                .get(&id)?
                .obstacle
                .as_ref()?;
            Some(JobFailure::on(&report.member, why))
        });
        record.failure = lacking.or(obstacle).or(record.failure);
        Job::new(kind, target, record, None)
    };
    targets.into_iter().map(job).collect()
}

/// The first scheduled time after the last success.
fn due(
    state: &ClusterState,
    record: &JobRecord,
    schedule: impl Fn(&Settings) -> &Recurrence,
) -> Option<u64> {
    let since = scheduled_since(state, &schedule).max(record.success.unwrap_or(0));
    schedule(&state.settings).next(since)
}

fn is_late(schedule: &Recurrence, due: u64, is_running: bool, now: u64) -> bool {
    if is_running {
        schedule
            .next(due)
            .is_some_and(|next| now.saturating_sub(next) > RUN_GRACE_MS)
    } else {
        now.saturating_sub(due) > START_GRACE_MS
    }
}

/// Scheduled and manual runs count alike.
fn runs(view: &ClusterView, kind: RunKind, now: u64) -> Option<Job> {
    let (state, schedule) = (view.state, kind.schedule(&view.state.settings));
    let scheduled = state.runs(kind).filter_map(|run| {
        let ((at, outcome), member) = (run.ended()?, Some(run.backup_member.clone()));
        Some(JobRecord::of(
            at,
            outcome.failure().map(|why| JobFailure { member, why }),
        ))
    });
    let stored = state.catalogue.iter().filter(|_| kind.is_backup());
    let stored =
        stored.map(|backup| JobRecord::of(backup.ended_unix_ms.try_into().unwrap_or(0), None));
    let mut record: JobRecord = scheduled.chain(stored).collect();
    record.merge(&reported(view, kind.into(), ""));
    if schedule.is_off() {
        if !has_repository(view) || !kind.is_backup() && record.at == 0 {
            return None;
        }
    } else if let Some(why) = missing_runner(view, kind) {
        record.failure = Some(JobFailure {
            member: None,
            why: why.to_owned(),
        });
    }
    // Verification and pruning wait for the first scheduled backup.
    let is_running = state.open_run(kind).is_some()
        || state.stored_backup().is_none() && state.open_run(RunKind::Backup).is_some();
    let due = due(state, &record, |all| kind.schedule(all));
    let overdue = due.filter(|due| is_late(schedule, *due, is_running, now));
    let mut job = Job::new(kind.into(), "", record, overdue);
    // Audits remove lost backups from the catalog.
    if kind.is_backup() && state.catalogue.is_empty() && !job.is_failing() {
        job.state = JobState::NoBackup;
    }
    // A verification says nothing about later backups, such as those in a new repository.
    let mut backups = state.catalogue.iter();
    if kind == RunKind::Verify
        && job.state == JobState::Ok
        && backups.all(|it| Some(it.began_unix_ms.unsigned_abs()) > job.last_success_unix_ms)
    {
        job.state = JobState::Pending;
    }
    // The schedules that came with a backup wait for the new cluster's first repository.
    let is_new_copy =
        state.backup_origin.iter().any(|it| !it.takes_over) && state.catalogue.is_empty();
    Some(job.active_if(has_repository(view) || !is_new_copy))
}

/// Why the repository does not protect the current database yet, with the remedy. `None` if it
/// does, or if there is no repository. A cluster that cannot read its backups cannot verify them.
pub fn missing_protection(view: &ClusterView) -> Option<&'static str> {
    let (state, is_running) = (view.state, |kind| view.state.open_run(kind).is_some());
    let scheduled = state.newest_success(RunKind::Verify);
    let scheduled = scheduled.and_then(|run| Some(run.ended()?.0));
    let verified = scheduled.max(reported(view, RunKind::Verify.into(), "").success);
    let mut backups = state.catalogue.iter();
    let is_verified = backups.any(|it| Some(it.began_unix_ms.unsigned_abs()) <= verified);
    Some(if !has_repository(view) || is_verified {
        return None;
    } else if is_running(RunKind::Backup) || is_running(RunKind::Verify) {
        "its backup is being taken or verified; wait for that (see `clusterctl dr status`)"
    } else if state.catalogue.is_empty() {
        "it has no backup yet; run `clusterctl backup create`, then `clusterctl backup verify`"
    } else if missing_runner(view, RunKind::Verify).is_none() {
        "its backup is not verified yet; run `clusterctl backup verify`"
    } else {
        return None;
    })
}

/// Whether the cluster is taking or verifying the missing backup by itself, or is about to.
pub fn is_protection_pending(view: &ClusterView, now_unix_ms: u64) -> bool {
    let view = &ClusterView {
        wall_unix_ms: Some(now_unix_ms),
        ..view.clone()
    };
    let is_pending = |kind| view.state.open_run(kind).is_some() || due_time(view, kind).is_some();
    missing_protection(view).is_some()
        && (is_pending(RunKind::Backup) || is_pending(RunKind::Verify))
}

fn missing_runner(view: &ClusterView, kind: RunKind) -> Option<&'static str> {
    if !has_repository(view) {
        return Some("no member has a backup repository");
    }
    let can_run =
        kind.is_backup() || reports(view).any(|report| report.health.backups.reads_repository);
    (!can_run).then_some("no member has the repository's private key ([backup] identity)")
}

fn scrubs(state: &ClusterState, report: &MemberReport, now: u64) -> Option<Job> {
    let (integrity, schedule) = (report.integrity()?, &state.settings.recovery.scrub_schedule);
    let last = integrity.last_scrub.as_ref();
    let damage = integrity
        .damage
        .as_ref()
        .filter(|damage| damage.is_confirmed);
    let why = damage
        .map(|damage| &damage.detail)
        .or_else(|| last?.error.as_ref());
    let record = JobRecord {
        success: integrity.last_success_unix_ms(),
        failure: why.map(|why| JobFailure::on(&report.member, why)),
        ..JobRecord::default()
    };
    // The first scrub of a data directory starts at once, whatever the schedule.
    let due = last.and_then(|_| due(state, &record, |all| &all.recovery.scrub_schedule));
    let overdue = due.filter(|due| is_late(schedule, *due, integrity.is_scrubbing, now));
    (last.is_some() || !schedule.is_off())
        .then(|| Job::new(JobKind::Scrub, report.member.as_str(), record, overdue))
}

fn snapshots(state: &ClusterState) -> Option<Job> {
    let ended = state.snapshots.values().filter_map(|snapshot| {
        let failure = match &snapshot.stage {
            Stage::Completed(_) | Stage::Gone { .. } => None,
            Stage::Failed { why } if !is_cancellation(why) => {
                Some(JobFailure::on(&snapshot.backup_member, why))
            }
            Stage::Failed { .. } | Stage::Processing => return None,
        };
        Some(JobRecord::of(snapshot.at_unix_ms, failure))
    });
    (!state.snapshots.is_empty()).then(|| Job::new(JobKind::Snapshot, "", ended.collect(), None))
}

fn drills(state: &ClusterState, kind: DrillKind, now: u64) -> Option<Job> {
    let settings = &state.settings.recovery;
    let all = || {
        state
            .drills
            .all()
            .filter(|drill| drill.request.kind == kind)
    };
    let ended = all().filter_map(|drill| {
        let (result, runner) = (drill.result.as_ref()?, drill.runner.as_ref()?);
        let failure = match result.outcome {
            DrillOutcome::Passed => None,
            DrillOutcome::Failed if !is_cancellation(&result.detail) => {
                Some(JobFailure::on(&runner.member, &result.detail))
            }
            DrillOutcome::Failed | DrillOutcome::Skipped => return None,
        };
        Some(JobRecord::of(drill.ended_unix_ms?, failure))
    });
    let record: JobRecord = ended.collect();
    let overdue = due(state, &record, |all| all.recovery.drill_schedule(kind))
        .filter(|due| window_of(settings, *due).is_some_and(|window| now > window.end))
        .filter(|_| all().all(|drill| drill.result.is_some()));
    let is_active = match kind {
        DrillKind::Failover => state.settings.standby_cluster.is_none(),
        DrillKind::Site => state.settings.standby_cluster.is_some(),
        DrillKind::Restore => true,
    };
    (record.at > 0 || !settings.drill_schedule(kind).is_off())
        .then(|| Job::new(JobKind::Drill, kind.as_str(), record, overdue).active_if(is_active))
}
