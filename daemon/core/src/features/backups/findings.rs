//! Findings about the WAL archive, and about a repository that nothing fills, verifies or prunes.

use super::state::archive_audit::AuditFindings;
use super::state::run::RunKind;
use crate::base::finding::{Code, Finding};
use crate::cluster::view::ClusterView;
use crate::features::status::evidence::Evidence;
use crate::features::status::jobs::{has_repository, reported};

/// A verification or pruning that an operator's own weekly timer starts counts as scheduled.
const RECENT_MS: u64 = 8 * 86_400_000;

/// The findings of the latest audit of the archive.
pub(crate) fn collect(evidence: &Evidence, findings: &mut Vec<Finding>) {
    let Some(audit) = &evidence.audit else {
        return;
    };
    let problems = audit.found.iter().flat_map(|found| &found.problems);
    let errors: Vec<&str> = problems.chain(&audit.failure).map(String::as_str).collect();
    if !errors.is_empty() {
        let remedy = "check the repository; `clusterctl dr status` shows what can be restored";
        findings.push(Finding::new(
            Code::ArchiveAudit,
            "",
            errors.join("; "),
            remedy,
        ));
    }
    let Some(found) = &audit.found else {
        return;
    };
    findings.extend((found.missing > 0).then(|| gap(found)));
    if !found.warnings.is_empty() {
        findings.push(Finding::new(
            Code::BackupNotClean,
            "",
            found.warnings.join("; "),
            "see `clusterctl backup list`; pruning removes it once it is replaced and has expired",
        ));
    }
}

/// With a backup after the gap, the latest commit is restorable, and the past may be beyond repair.
fn gap(found: &AuditFindings) -> Finding {
    let has_later_backup = found.first.is_some();
    let remedy = if has_later_backup {
        "restore the missing files if a copy exists, or wait until the backups before the gap are pruned"
    } else {
        "take a new backup with `clusterctl backup create`, and restore the missing files if a copy exists"
    };
    let names = found.names.join(", ");
    let cause = format!("missing segments: {} ({names})", found.missing);
    Finding::new(Code::WalGap, "", cause, remedy).warning_if(has_later_backup)
}

/// One warning for each missing schedule. `now` is in Unix milliseconds.
pub fn missing_schedules(view: &ClusterView, now: u64) -> Vec<Finding> {
    let settings = &view.state.settings;
    if !has_repository(view) || settings.standby_cluster.is_some() {
        return Vec::new();
    }
    let is_missing = |kind: &RunKind| {
        let success = reported(view, (*kind).into(), "").success;
        let is_manual =
            !kind.is_backup() && success.is_some_and(|at| now.saturating_sub(at) < RECENT_MS);
        kind.schedule(settings).is_off() && !is_manual
    };
    let can_read = view
        .reports
        .values()
        .any(|seen| seen.report.health.backups.reads_repository);
    let warning = |kind: RunKind| {
        let code = match kind {
            RunKind::Backup => Code::BackupUnscheduled,
            RunKind::Verify => Code::VerificationUnscheduled,
            RunKind::Prune => Code::PruningUnscheduled,
        };
        let (key, time) = (kind.key(), kind.initial_schedule());
        let mut remedy = format!("run `clusterctl settings set '{key}={time}'`");
        if !kind.is_backup() && !can_read {
            remedy = format!(
                "use clusterd-backup on a host that has the private key, or give a member the key and {remedy}"
            );
        }
        Finding::new(code, "", format!("{key} is off"), remedy)
    };
    RunKind::ALL
        .into_iter()
        .filter(is_missing)
        .map(warning)
        .collect()
}
