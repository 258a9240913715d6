//! Metrics for WAL archiving, scheduled backups and recovery objectives.

use std::time::Duration;

use cluster_core::features::backups::state::job::JobKind;
use cluster_core::features::drills::objectives::{Objective, ObjectiveStatus};
use cluster_core::features::status::jobs::Job;
use cluster_core::{ClusterState, MemberReport, RunKind};

use crate::api::scrape::{Scrape, number, seconds};
use crate::reconcile::local_status::LocalStatus;

/// Numbers the repository's copies in place of their locations.
pub(crate) fn hide_locations(jobs: &mut [Job]) {
    let copies = jobs.iter_mut().filter(|job| job.kind == JobKind::Copy);
    for (job, number) in copies.zip(1..) {
        job.target = format!("copy-{number}");
    }
}

pub(crate) fn jobs(scrape: &mut Scrape, jobs: &[Job]) {
    let rows = jobs.iter().map(|job| {
        let labels = vec![job.kind.as_str(), job.target.as_str(), (&job.state).into()];
        (labels, job.last_success_unix_ms.map_or(0.0, seconds))
    });
    scrape.gauges(
        "clusterd_job_last_success_time",
        "Last success of a configured job, Unix seconds; 0 if it never succeeded.",
        &["kind", "target", "state"],
        &rows.collect::<Vec<_>>(),
    );
}

pub(crate) fn archive(scrape: &mut Scrape, own: &MemberReport, jobs: &[Job], wall: Duration) {
    let Some(archive) = &own.health.backups.archive else {
        return;
    };
    scrape.gauge(
        "clusterd_archive_waiting_files",
        "WAL files waiting to be archived.",
        number(archive.waiting),
    );
    scrape.flag(
        "clusterd_archive_failing",
        "1 while WAL archiving is failing.",
        archive.failure.is_some() || has_failed(jobs, JobKind::Archive),
    );
    if let Some(until) = archive.recoverable_unix_ms {
        scrape.gauge(
            "clusterd_archive_last_recoverable_time",
            "Latest recoverable time: all earlier commits are in the repository, Unix seconds.",
            seconds(until),
        );
        scrape.gauge(
            "clusterd_archive_lag_seconds",
            "Age of the latest commit known to be in the repository.",
            (wall.as_secs_f64() - seconds(until)).max(0.0),
        );
    }
}

/// Reports the latest archive audit, whichever member ran it.
pub(crate) fn audit(scrape: &mut Scrape, local_status: &LocalStatus) {
    let Some((_, audit)) = local_status.audit() else {
        return;
    };
    scrape.flag(
        "clusterd_archive_audit_failing",
        "1 if the latest archive audit could not be completed.",
        audit.failure.is_some(),
    );
    let Some(findings) = audit.found else {
        return;
    };
    scrape.gauge(
        "clusterd_archive_audit_time",
        "Time of the last completed archive audit, Unix seconds.",
        seconds(findings.at_unix_ms),
    );
    scrape.gauge(
        "clusterd_archive_missing_segments",
        "WAL segments missing from the archive since the oldest backup.",
        number(findings.missing),
    );
    scrape.gauge(
        "clusterd_archive_problems",
        "Other problems found by the archive audit.",
        number(findings.problems.len() as u64),
    );
    if let Some((_, at)) = findings.first {
        scrape.gauge(
            "clusterd_archive_first_recoverable_time",
            "Start of the continuous point-in-time recovery window, Unix seconds.",
            seconds(at),
        );
    }
}

pub(crate) fn copies(scrape: &mut Scrape, jobs: &[Job]) {
    let all = || jobs.iter().filter(|job| job.kind == JobKind::Copy);
    let times = all().filter_map(|mirror| {
        Some((
            vec![mirror.target.as_str()],
            seconds(mirror.last_success_unix_ms?),
        ))
    });
    scrape.gauges(
        "clusterd_repository_copy_time",
        "Time at which this repository mirror was last up to date, Unix seconds.",
        &["repository"],
        &times.collect::<Vec<_>>(),
    );
    let failing = |mirror: &Job| f64::from(u8::from(mirror.is_failing()));
    let failures = all().map(|mirror| (vec![mirror.target.as_str()], failing(mirror)));
    scrape.gauges(
        "clusterd_repository_copy_failing",
        "1 if the latest attempt to update this repository mirror failed.",
        &["repository"],
        &failures.collect::<Vec<_>>(),
    );
}

pub(crate) fn scheduled_backups(scrape: &mut Scrape, state: &ClusterState, jobs: &[Job]) {
    let Some(latest) = state.runs(RunKind::Backup).next_back() else {
        return;
    };
    scrape.flag(
        "clusterd_scheduled_backup_running",
        "1 while a scheduled backup is running on any member.",
        latest.is_open(),
    );
    scrape.flag(
        "clusterd_scheduled_backup_failed",
        "1 if the latest finished scheduled backup failed.",
        has_failed(jobs, JobKind::Backup),
    );
    if let Some((at, _)) = state.stored_backup().and_then(|run| run.ended()) {
        scrape.gauge(
            "clusterd_scheduled_backup_last_stored_time",
            "Completion time of the latest successful scheduled backup, Unix seconds.",
            seconds(at),
        );
    }
    if let Some(at) = next_run_time(state, RunKind::Backup) {
        scrape.gauge(
            "clusterd_scheduled_backup_next_time",
            "Next scheduled backup time after the latest one that was started, Unix seconds.",
            seconds(at),
        );
    }
}

pub(crate) fn verifications(scrape: &mut Scrape, state: &ClusterState, jobs: &[Job]) {
    if state.runs(RunKind::Prune).next().is_some() {
        scrape.flag(
            "clusterd_pruning_failed",
            "1 if the latest finished pruning failed.",
            has_failed(jobs, JobKind::Pruning),
        );
    }
    let Some(latest) = state.runs(RunKind::Verify).next_back() else {
        return;
    };
    scrape.flag(
        "clusterd_verification_running",
        "1 while a scheduled backup verification is running on any member.",
        latest.is_open(),
    );
    scrape.flag(
        "clusterd_verification_failed",
        "1 if the latest finished verification was not SUCCESSFUL.",
        has_failed(jobs, JobKind::Verification),
    );
    let verification = jobs.iter().find(|job| job.kind == JobKind::Verification);
    if let Some(at) = verification.and_then(|job| job.last_success_unix_ms) {
        scrape.gauge(
            "clusterd_verification_last_success_time",
            "Time of the latest successful verification, Unix seconds.",
            seconds(at),
        );
    }
    if let Some(at) = next_run_time(state, RunKind::Verify) {
        scrape.gauge(
            "clusterd_verification_next_time",
            "Next scheduled verification time after the latest one that was started, Unix \
             seconds.",
            seconds(at),
        );
    }
}

pub(crate) fn recovery_objectives(scrape: &mut Scrape, objectives: &[Objective]) {
    let configured: Vec<&Objective> = objectives
        .iter()
        .filter(|objective| objective.limit_ms.is_some())
        .collect();
    let rows = |value: fn(&Objective) -> Option<f64>| -> Vec<_> {
        let rows = configured.iter();
        rows.filter_map(|objective| Some((vec![objective.name], value(objective)?)))
            .collect()
    };
    let labels = &["objective"];
    scrape.gauges(
        "clusterd_objective_limit_seconds",
        "Configured limit of the recovery objective.",
        labels,
        &rows(|objective| objective.limit_ms.map(seconds)),
    );
    scrape.gauges(
        "clusterd_objective_measured_seconds",
        "Measured value of the recovery objective.",
        labels,
        &rows(|objective| objective.measured_ms.map(seconds)),
    );
    scrape.gauges(
        "clusterd_objective_breached",
        "1 while the recovery objective is breached.",
        labels,
        &rows(|objective| {
            Some(f64::from(u8::from(
                objective.verdict == ObjectiveStatus::Breached,
            )))
        }),
    );
}

/// Returns the scheduled time that follows the latest run of this kind; `None` before the first run
/// or without a schedule.
fn next_run_time(state: &ClusterState, kind: RunKind) -> Option<u64> {
    let latest = state.runs(kind).next_back()?;
    kind.schedule(&state.settings).next(latest.due_unix_ms)
}

fn has_failed(jobs: &[Job], kind: JobKind) -> bool {
    jobs.iter().any(|job| job.kind == kind && job.is_failing())
}
