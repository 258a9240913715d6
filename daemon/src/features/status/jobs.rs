//! Encodes the state of each job.

use cluster_core::base::finding::Finding;
use cluster_core::features::backups::state::job::JobKind;
use cluster_core::features::status::job_findings::problem;
use cluster_core::features::status::jobs::Job;
use cluster_proto::v1;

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
