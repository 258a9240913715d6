//! Problems with WAL archiving, scheduled jobs and recovery objectives.

use cluster_core::model::backup::objectives::ObjectiveStatus;
use cluster_proto::v1;

use super::{Findings, problem};

pub(super) fn collect(status: &v1::Status, findings: &mut Findings) {
    let problems = &mut findings.problems;
    problems.extend(archiving(status));
    problems.extend(status.audit.as_ref().and_then(audit));
    for (name, job) in [
        ("backup", &status.backups),
        ("verification", &status.verifications),
        ("pruning", &status.prunings),
    ] {
        problems.extend(job.as_ref().and_then(|job| failed_run(name, job)));
    }
    let verdicts = status.verdicts.iter();
    for line in verdicts.filter(|line| line.code == "copy-failed") {
        problems.push(problem(
            &line.code,
            &status.answered_by,
            "A secondary copy of the backup repository is incomplete",
            &line.text,
            "check that the secondary repository is reachable and has free space",
        ));
    }
    for objective in &status.objectives {
        judge_objective(objective, findings);
    }
}

fn archiving(status: &v1::Status) -> Option<v1::Problem> {
    let mut members = status.members.iter();
    let primary = members.find(|member| member.name == status.primary)?;
    let archive = primary.archive.as_ref()?;
    (!archive.failure.is_empty()).then(|| {
        problem(
            "archive-failing",
            &primary.name,
            format!("WAL archiving is failing on {}", primary.name),
            format!(
                "{} (WAL files waiting: {})",
                archive.failure, archive.waiting
            ),
            "make the repository reachable and writable; WAL accumulates on the primary until then",
        )
    })
}

fn audit(audit: &v1::ArchiveAudit) -> Option<v1::Problem> {
    if audit.missing > 0 {
        return Some(problem(
            "wal-gap",
            "",
            "The WAL archive has a gap, which limits point-in-time recovery",
            format!(
                "missing segments: {} ({})",
                audit.missing,
                audit.missing_names.join(", ")
            ),
            "take a new backup with `clusterctl backup create`, and restore the missing files if \
             a copy exists",
        ));
    }
    let errors = audit.problems.iter().chain([&audit.failure]);
    let errors: Vec<&str> = errors
        .map(String::as_str)
        .filter(|error| !error.is_empty())
        .collect();
    (!errors.is_empty()).then(|| {
        problem(
            "archive-audit",
            "",
            "The WAL archive could not be verified",
            errors.join("; "),
            "check the repository; `clusterctl dr status` shows what can be restored",
        )
    })
}

fn failed_run(name: &str, job: &v1::ScheduledBackups) -> Option<v1::Problem> {
    let run = job.newest.as_ref().filter(|run| !run.failure.is_empty())?;
    Some(problem(
        &format!("{name}-failed"),
        &run.member,
        format!("The last {name} failed on {}", run.member),
        &run.failure,
        format!(
            "check the log of {}; this clears when a later {name} succeeds",
            run.member
        ),
    ))
}

fn judge_objective(objective: &v1::Objective, findings: &mut Findings) {
    let name = &objective.name;
    let remedy = "`clusterctl dr status` compares each objective with its measurement";
    if objective.verdict == ObjectiveStatus::Breached.as_str() {
        let cause = match (objective.measured_ms, objective.limit_ms) {
            (Some(measured), Some(limit)) => format!(
                "measured {:.1} s, limit {:.1} s ({})",
                measured as f64 / 1000.0,
                limit as f64 / 1000.0,
                objective.of
            ),
            _ => objective.of.clone(),
        };
        let summary = format!("The recovery objective {name} is breached");
        let found = problem("objective-breached", "", summary, cause, remedy);
        findings.problems.push(found);
    } else if objective.verdict == ObjectiveStatus::NotMeasured.as_str() {
        let summary = format!("The recovery objective {name} has not been measured");
        let found = problem("objective-not-measured", "", summary, &objective.of, remedy);
        // An RTO has no measurement until the first failover or restore, which may never happen.
        if name.starts_with("rto-") {
            findings.warnings.push(found);
        } else {
            findings.problems.push(found);
        }
    }
}
