//! Checks, starts, confirms and undoes a major upgrade.

pub(crate) mod runner;

use cluster_core::RequestId;
use cluster_core::base::lease::BootTime;
use cluster_core::cluster::conflicts::describe_obstacle;
use cluster_core::features::status::jobs::missing_protection;
use cluster_core::features::upgrade::commands::UpgradeCommand;
use cluster_core::features::upgrade::leader::{cannot_redo, cannot_undo, plan};
use cluster_core::features::upgrade::state::{Upgrade, UpgradeStage};
use cluster_host::formats::Formats;

use crate::api::error::OpError;
use crate::api::handle::{ClusterHandle, request_id};

/// Starts the checks of an upgrade to the major version `to`. The id is generated if it is empty.
pub(crate) async fn begin(
    cluster: &ClusterHandle,
    now: BootTime,
    id: &str,
    (to, copies): (u32, bool),
    by: String,
) -> Result<RequestId, OpError> {
    let (id, status) = (request_id(id)?, cluster.local_status());
    if let Some(open) = status.state.open_upgrade() {
        return Err(OpError::Refused(describe_obstacle(&open, true)));
    }
    let spec = status.with_view(now, |view| plan(view, to, copies, by));
    let command = UpgradeCommand::Begin(spec.map_err(OpError::Refused)?);
    Formats::of(to).map_err(|error| OpError::Refused(error.to_string()))?;
    cluster.change(command.of(&id), false).await?;
    Ok(id)
}

/// Stops the primary for the checked upgrade `id`.
pub(crate) async fn proceed(
    cluster: &ClusterHandle,
    now: BootTime,
    id: &str,
) -> Result<(), OpError> {
    let Upgrade {
        id, spec, stage, ..
    } = latest(cluster, id)?;
    if stage == UpgradeStage::Checking {
        // The operator may have taken hours to answer.
        let copies = spec.keeper == spec.source;
        let status = cluster.local_status();
        let current = status.with_view(now, |view| plan(view, spec.to, copies, spec.by.clone()));
        if current.map_err(OpError::Refused)? != spec {
            let text = "the cluster has changed since the checks; repeat the command";
            return Err(OpError::Refused(text.to_owned()));
        }
    }
    cluster.change(UpgradeCommand::Proceed.of(&id), false).await
}

/// Cancels the upgrade, or returns to the old data.
pub(crate) async fn undo(
    cluster: &ClusterHandle,
    now: BootTime,
    id: &str,
    (by, discards_commits): (String, bool),
    dry_run: bool,
) -> Result<(), OpError> {
    let id = latest(cluster, id)?.id;
    if let Some(reason) = cluster.local_status().with_view(now, cannot_undo) {
        return Err(OpError::Refused(reason));
    }
    let cause = format!("by {by}");
    let command = UpgradeCommand::Undo {
        cause,
        discards_commits,
    };
    cluster.change(command.of(&id), dry_run).await
}

/// Returns to the new version after the old data was lost.
pub(crate) async fn redo(
    cluster: &ClusterHandle,
    now: BootTime,
    id: &str,
    (by, discards_commits): (String, bool),
    dry_run: bool,
) -> Result<(), OpError> {
    let id = latest(cluster, id)?.id;
    if let Some(reason) = cluster.local_status().with_view(now, cannot_redo) {
        return Err(OpError::Refused(reason));
    }
    let cause = format!("the undo was reversed by {by}");
    let command = UpgradeCommand::Redo {
        cause,
        discards_commits,
    };
    cluster.change(command.of(&id), dry_run).await
}

/// Keeps the new version and discards the old data directories.
pub(crate) async fn confirm(
    cluster: &ClusterHandle,
    now: BootTime,
    id: &str,
    by: String,
    dry_run: bool,
) -> Result<(), OpError> {
    let Upgrade { id, stage, .. } = latest(cluster, id)?;
    let missing = cluster.local_status().with_view(now, missing_protection);
    if let Some(why) = missing.filter(|_| stage == UpgradeStage::Unconfirmed) {
        return Err(OpError::Refused(format!(
            "cannot confirm the upgrade without a verified backup of the new database: {why}"
        )));
    }
    cluster
        .change(UpgradeCommand::Confirm { by }.of(&id), dry_run)
        .await
}

/// The latest upgrade, which must have the id that the client has shown to the operator, if any.
fn latest(cluster: &ClusterHandle, id: &str) -> Result<Upgrade, OpError> {
    match cluster.local_status().state.upgrades.latest.clone() {
        Some(upgrade) if id.is_empty() || upgrade.id.0 == id => Ok(upgrade),
        Some(_) => Err(OpError::Refused(format!("{id} is not the current upgrade"))),
        None => Err(OpError::Refused("no upgrade has been started".to_owned())),
    }
}
