//! Encodes the state of each job, and describes its problem and the remedy.

use cluster_core::decide::explain::jobs::{Job, JobState};
use cluster_core::model::operations::job::JobKind;
use cluster_proto::v1;

use super::timestamp::timestamp_iso;

pub(super) fn encode(job: &Job) -> v1::Job {
    v1::Job {
        kind: job.kind.as_str().to_owned(),
        target: job.target.clone(),
        state: <&str>::from(&job.state).to_owned(),
        last_success_unix_ms: job.last_success_unix_ms,
        problem: problem(job),
    }
}

/// The summary is shown without authentication, so only the cause names the target.
fn problem(job: &Job) -> Option<v1::Problem> {
    let (kind, mut member) = (job.kind.as_str(), String::new());
    let mut remedy = remedy(job);
    let (code, summary, cause) = match &job.state {
        JobState::Ok | JobState::Pending | JobState::Inactive => return None,
        JobState::NoBackup => {
            "run `clusterctl backup create`, unless a backup is running".clone_into(&mut remedy);
            (
                "no-backup".to_owned(),
                "Nothing can be restored".to_owned(),
                "the repository has no base backup".to_owned(),
            )
        }
        JobState::Overdue(due) => (
            format!("{kind}-overdue"),
            format!("A scheduled {kind} is overdue"),
            format!(
                "none has succeeded since it was due at {}",
                timestamp_iso(*due)
            ),
        ),
        JobState::Failing(failure) => {
            member.extend(failure.member.as_ref().map(ToString::to_string));
            let (code, summary) = match job.kind {
                JobKind::Archive => (
                    "archive-failing".to_owned(),
                    "WAL archiving is failing".to_owned(),
                ),
                JobKind::Copy => (
                    "copy-failed".to_owned(),
                    "An off-site copy is failing".to_owned(),
                ),
                JobKind::Webhook => (
                    "webhook-failed".to_owned(),
                    "A webhook is failing".to_owned(),
                ),
                _ => (format!("{kind}-failed"), format!("The last {kind} failed")),
            };
            let summary = match failure.member {
                Some(_) => format!("{summary} on {member}"),
                None => format!("The scheduled {kind} cannot run"),
            };
            (code, summary, failure.why.clone())
        }
    };
    let cause = match job.target.as_str() {
        "" => cause,
        target => format!("{target}: {cause}"),
    };
    Some(v1::Problem {
        code,
        member,
        summary,
        cause,
        remedy,
    })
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
