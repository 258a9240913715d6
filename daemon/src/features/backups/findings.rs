//! Problems with WAL archiving, scheduled jobs and recovery objectives.

use cluster_core::base::finding::{Code, Finding};
use cluster_core::features::backups::state::job::JobKind;
use cluster_core::features::drills::objectives::ObjectiveStatus;
use cluster_proto::v1;

pub(crate) fn collect(status: &v1::Status, findings: &mut Vec<Finding>) {
    let jobs = status
        .jobs
        .iter()
        .filter(|job| !has_failed_check(status, job));
    findings.extend(jobs.filter_map(|job| job.problem.as_ref()).map(|it| {
        Finding::reported(&it.code, &it.member, &it.cause, &it.remedy).titled(&it.summary)
    }));
    findings.extend(status.audit.as_ref().and_then(audit));
    if let Some(audit) = status.audit.as_ref().filter(|audit| audit.missing > 0) {
        judge_gap(audit, findings);
    }
    if let Some(audit) = status
        .audit
        .as_ref()
        .filter(|audit| !audit.warnings.is_empty())
    {
        findings.push(Finding::new(
            Code::BackupNotClean,
            "",
            audit.warnings.join("; "),
            "see `clusterctl backup list`; pruning removes it once it is replaced and has expired",
        ));
    }
    for objective in &status.objectives {
        judge_objective(objective, findings);
    }
}

/// Whether a readiness check already reports the job's failure.
fn has_failed_check(status: &v1::Status, job: &v1::Job) -> bool {
    let member = job.problem.as_ref().map(|problem| &problem.member);
    let is_scrub = job.kind == JobKind::Scrub.as_str();
    status.failed_checks().any(|check| {
        Some(&check.member) == member
            && (check.name == job.kind || is_scrub && check.name == Code::DataIntegrity.name())
    })
}

/// With a backup after the gap, the latest commit is restorable, and the past may be beyond repair.
fn judge_gap(audit: &v1::ArchiveAudit, findings: &mut Vec<Finding>) {
    let has_later_backup = !audit.first_backup.is_empty();
    let remedy = if has_later_backup {
        "restore the missing files if a copy exists, or wait until the backups before the gap are pruned"
    } else {
        "take a new backup with `clusterctl backup create`, and restore the missing files if a copy exists"
    };
    let names = audit.missing_names.join(", ");
    let cause = format!("missing segments: {} ({names})", audit.missing);
    findings.push(Finding::new(Code::WalGap, "", cause, remedy).warning_if(has_later_backup));
}

fn audit(audit: &v1::ArchiveAudit) -> Option<Finding> {
    let errors = audit.problems.iter().chain([&audit.failure]);
    let errors: Vec<&str> = errors
        .map(String::as_str)
        .filter(|error| !error.is_empty())
        .collect();
    (!errors.is_empty()).then(|| {
        Finding::new(
            Code::ArchiveAudit,
            "",
            errors.join("; "),
            "check the repository; `clusterctl dr status` shows what can be restored",
        )
    })
}

fn judge_objective(objective: &v1::Objective, findings: &mut Vec<Finding>) {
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
        let found = Finding::new(Code::ObjectiveBreached, "", cause, remedy);
        findings.push(found.titled(summary));
    } else if objective.verdict == ObjectiveStatus::NotMeasured.as_str() {
        let summary = format!("The recovery objective {name} has not been measured");
        let found = Finding::new(Code::ObjectiveNotMeasured, "", &objective.of, remedy);
        // An RTO has no measurement until the first failover or restore, which may never happen.
        findings.push(found.titled(summary).warning_if(name.starts_with("rto-")));
    }
}
