//! Encodes the state of each job, and describes its problem and the remedy.

use cluster_core::base::finding::{Code, Finding};
use cluster_core::features::backups::state::job::JobKind;
use cluster_core::features::status::jobs::{Job, JobState};
use cluster_proto::v1;

use crate::sys::timestamp::timestamp_iso;

pub(super) fn encode(job: &Job) -> v1::Job {
    v1::Job {
        kind: job.kind.as_str().to_owned(),
        target: job.target.clone(),
        state: <&str>::from(&job.state).to_owned(),
        last_success_unix_ms: job.last_success_unix_ms,
        problem: problem(job).as_ref().map(encode_finding),
    }
}

pub(super) fn encode_finding(found: &Finding) -> v1::Problem {
    v1::Problem {
        code: found.name.clone(),
        member: found.member.clone(),
        summary: found.summary.clone(),
        cause: found.cause.message.clone(),
        remedy: found.cause.remedy.clone(),
    }
}

/// The codes for a failure and, if the job has a schedule, for a delay.
fn codes(kind: JobKind) -> (Code, Option<Code>) {
    match kind {
        JobKind::Archive => (Code::ArchiveFailing, None),
        JobKind::ArchiveCommand => (Code::ArchiveCommandFailed, None),
        JobKind::Copy => (Code::CopyFailed, None),
        JobKind::Snapshot => (Code::SnapshotFailed, None),
        JobKind::Webhook => (Code::WebhookFailed, None),
        JobKind::Backup => (Code::BackupFailed, Some(Code::BackupOverdue)),
        JobKind::Verification => (Code::VerificationFailed, Some(Code::VerificationOverdue)),
        JobKind::Pruning => (Code::PruningFailed, Some(Code::PruningOverdue)),
        JobKind::Scrub => (Code::ScrubFailed, Some(Code::ScrubOverdue)),
        JobKind::Drill => (Code::DrillFailed, Some(Code::DrillOverdue)),
    }
}

/// The summary is shown without authentication, so only the cause names the target.
fn problem(job: &Job) -> Option<Finding> {
    let ((failed, overdue), remedy) = (codes(job.kind), remedy(job));
    let mut found = match &job.state {
        JobState::Ok | JobState::Pending | JobState::Inactive => return None,
        JobState::NoBackup => Finding::new(
            Code::NoBackup,
            "",
            "the repository has no base backup",
            "run `clusterctl backup create`, unless a backup is running",
        ),
        JobState::Overdue(due) => {
            let cause = format!(
                "none has succeeded since it was due at {}",
                timestamp_iso(*due)
            );
            Finding::new(overdue.unwrap_or(failed), "", cause, remedy)
        }
        JobState::Failing(failure) => match &failure.member {
            Some(member) => Finding::new(failed, member.as_str(), &failure.why, remedy),
            None => Finding::new(failed, "", &failure.why, remedy)
                .titled(format!("The scheduled {} cannot run", job.kind.as_str())),
        },
    };
    if !job.target.is_empty() {
        found.cause.message = format!("{}: {}", job.target, found.cause.message);
    }
    Some(found)
}

fn remedy(job: &Job) -> String {
    let run = |command: &str| format!("fix the cause, then run `clusterctl {command}`");
    match job.kind {
        JobKind::Archive => {
            "make the repository reachable and writable from the primary; if it is full, run `clusterctl backup prune`".to_owned()
        }
        JobKind::ArchiveCommand => "configure a working archive_command on every member".to_owned(),
        JobKind::Backup => run("backup create"),
        JobKind::Verification => {
            "fix the cause or take a new backup, then run `clusterctl backup verify`".to_owned()
        }
        JobKind::Pruning => run("backup prune"),
        JobKind::Copy => "make the same copy reachable and writable from every database member, and prune it if it is full; copying is retried".to_owned(),
        JobKind::Scrub => run("scrub"),
        JobKind::Snapshot => run("snapshot create"),
        JobKind::Drill => run(&format!("dr drill {}", job.target)),
        JobKind::Webhook => "fix the endpoint or the configuration; delivery is retried, and \
                             `clusterctl reload` dismisses a rejected event"
            .to_owned(),
    }
}

/// Adds the released `copy-failed` lines, before the member's own decision, which is the last.
pub(super) fn add_copy_verdicts(status: &mut v1::Status) {
    let copies = status
        .jobs
        .iter()
        .filter(|job| job.kind == JobKind::Copy.as_str());
    for problem in copies.filter_map(|job| job.problem.as_ref()) {
        let line = v1::VerdictLine {
            rule: "backup-copy".to_owned(),
            code: problem.code.clone(),
            text: problem.summary.clone(),
            age_ms: 0,
        };
        status
            .verdicts
            .insert(status.verdicts.len().saturating_sub(1), line);
    }
}
