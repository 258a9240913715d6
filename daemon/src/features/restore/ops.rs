//! Plans, begins, confirms and undoes point-in-time recovery, and starts standalone restores.

use std::sync::Arc;
use std::time::Duration;

use cluster_backup::format::restore_messages::Planned;
use cluster_core::base::lease::BootTime;
use cluster_core::features::restore;
use cluster_core::features::restore::state::{RestoreSpec, RestoreTarget};
use cluster_core::{Command, RequestId, SettingsChange};

use super::sandboxes::Sandbox;
use crate::api::error::OpError;
use crate::api::handle::{ClusterHandle, request_id};
use crate::features::restore::runner::RestorePlanner;
use crate::reconcile::local_status::LocalStatus;

/// Default lifetime of a standalone restore.
const DEFAULT_SANDBOX_TTL: Duration = Duration::from_secs(2 * 3600);
/// Maximum lifetime of a standalone restore, which uses as much disk space as the database.
const MAX_SANDBOX_TTL: Duration = Duration::from_secs(7 * 24 * 3600);

/// Selects the backup for a restore to `target`, and returns it with warnings for the operator.
pub(crate) async fn plan(
    cluster: &ClusterHandle,
    planner: Option<&RestorePlanner>,
    target: &RestoreTarget,
    backup: Option<&str>,
) -> Result<(Planned, Vec<String>), OpError> {
    let planner = planner.ok_or_else(|| no_repository(cluster))?;
    let planned = planner
        .plan(target, backup)
        .await
        .map_err(|error| OpError::Refused(error.to_string()))?;
    let mut notes = notes(&cluster.local_status(), planned.bytes);
    notes.extend(planned.passed_over.iter().cloned());
    Ok((planned, notes))
}

/// Records a restore of the cluster. The id is generated if it is empty.
pub(crate) async fn begin(
    cluster: &ClusterHandle,
    id: &str,
    spec: RestoreSpec,
) -> Result<(), OpError> {
    let command = Command::BeginRestore {
        id: request_id(id)?,
        spec: Box::new(spec),
    };
    cluster.change(command, false).await
}

/// Keeps the restored data, discards the pre-restore data directories, and lets scheduled jobs run.
/// Returns false for a new cluster, which has only the jobs.
pub(crate) async fn confirm(
    cluster: &ClusterHandle,
    by: String,
    dry_run: bool,
) -> Result<bool, OpError> {
    let state = Arc::clone(&cluster.local_status().state);
    let is_in_place = state.open_restore().is_some() || !state.settings.hold_jobs;
    if is_in_place {
        let (id, by) = (latest_id(cluster)?, by.clone());
        cluster
            .change(Command::ConfirmRestore { id, by }, dry_run)
            .await?;
    }
    if state.settings.hold_jobs {
        let change = Box::new(SettingsChange {
            hold_jobs: Some(false),
            ..SettingsChange::default()
        });
        cluster
            .change(
                Command::ChangeSettings {
                    change,
                    expected: None,
                    by,
                },
                dry_run,
            )
            .await?;
    }
    Ok(is_in_place)
}

/// Cancels the restore, or reverts to the pre-restore data directories.
pub(crate) async fn undo(
    cluster: &ClusterHandle,
    now: BootTime,
    by: String,
    dry_run: bool,
) -> Result<(), OpError> {
    let obstacle = cluster
        .local_status()
        .with_view(now, restore::leader::cannot_undo);
    if let Some(reason) = obstacle {
        return Err(OpError::Refused(reason));
    }
    let id = latest_id(cluster)?;
    cluster
        .change(Command::UndoRestore { id, by }, dry_run)
        .await
}

/// Starts a standalone restore on this member.
pub(crate) async fn start_sandbox(
    cluster: &ClusterHandle,
    planner: Option<&RestorePlanner>,
    target: &RestoreTarget,
    backup: Option<&str>,
    databases: &[String],
    keep_for: Option<Duration>,
    by: &str,
) -> Result<Sandbox, OpError> {
    let keep_for = keep_for.unwrap_or(DEFAULT_SANDBOX_TTL).min(MAX_SANDBOX_TTL);
    let planner = planner.ok_or_else(|| no_repository(cluster))?;
    let sandbox = planner
        .sandbox(target, backup, databases, keep_for, by)
        .await;
    sandbox.map_err(|error| OpError::Refused(error.to_string()))
}

pub(crate) fn no_repository(cluster: &ClusterHandle) -> OpError {
    OpError::Refused(format!(
        "{} has no readable backup repository (run `clusterctl backup enable`, or check [backup] identity in the \
         configuration file)",
        cluster.local_status().me
    ))
}

fn latest_id(cluster: &ClusterHandle) -> Result<RequestId, OpError> {
    let local_status = cluster.local_status();
    let id = local_status
        .state
        .restore
        .as_ref()
        .map(|restore| restore.id.clone());
    id.ok_or_else(|| OpError::Refused("the cluster has never been restored".to_owned()))
}

/// Lists the warnings to show before a restore.
fn notes(local_status: &LocalStatus, bytes: u64) -> Vec<String> {
    let mut notes = vec![
        "all transactions committed after the recovery target are removed from every \
         database; each member keeps its pre-restore data directory until `clusterctl \
         restore confirm`"
            .to_owned(),
        "the cluster stays available until the backup is restored; then sessions are \
         terminated and writes pause for a few seconds"
            .to_owned(),
    ];
    for (name, seen) in local_status.reports.iter() {
        let free = seen.report.health.failover.free_bytes;
        if let Some(free) = free.filter(|free| *free < bytes) {
            notes.push(format!(
                "{name} has only {free} bytes of free disk space and cannot rejoin as a \
                 standby until `clusterctl restore confirm`"
            ));
        }
    }
    notes
}
