//! Warnings about a repository that nothing fills, verifies or prunes.

use super::state::run::RunKind;
use crate::base::finding::{Code, Finding};
use crate::cluster::view::ClusterView;
use crate::features::status::jobs::{has_repository, reported};

/// A verification or pruning that an operator's own weekly timer starts counts as scheduled.
const RECENT_MS: u64 = 8 * 86_400_000;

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
        let (code, key, time) = match kind {
            RunKind::Backup => (Code::BackupUnscheduled, "backup_schedule", "daily 02:00"),
            RunKind::Verify => (
                Code::VerificationUnscheduled,
                "verify_schedule",
                "weekly sun 04:00",
            ),
            RunKind::Prune => (Code::PruningUnscheduled, "prune_schedule", "daily 05:00"),
        };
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
