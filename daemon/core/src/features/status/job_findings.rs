//! The problem of a job, and its remedy.

use super::checks::Outcome;
use super::evidence::Evidence;
use super::jobs::{Job, JobState};
use crate::base::MemberName;
use crate::base::finding::{Code, Finding};
use crate::base::timestamp::timestamp_iso;
use crate::features::backups::state::job::JobKind;

/// The problems of jobs, except those that a failed check already reports.
pub(super) fn collect(evidence: &Evidence, findings: &mut Vec<Finding>) {
    for job in &evidence.jobs {
        let Some(found) = problem(job) else {
            continue;
        };
        let is_checked = evidence.checks.iter().any(|check| {
            matches!(check.outcome, Outcome::Failed(_))
                && check.member.as_ref().map_or("", MemberName::as_str) == found.member
                && (check.name == job.kind.as_str()
                    || job.kind == JobKind::Scrub && check.name == Code::DataIntegrity.name())
        });
        findings.extend((!is_checked).then_some(found));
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
pub fn problem(job: &Job) -> Option<Finding> {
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
