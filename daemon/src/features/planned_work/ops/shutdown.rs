//! Stops and starts the whole cluster.

use cluster_core::Command;
use cluster_core::cluster::feature_version;
use cluster_core::features::planned_work::commands::ShutdownCommand;
use cluster_core::features::planned_work::leader::shutdown;

use crate::api::error::OpError;
use crate::api::handle::ClusterHandle;
use crate::features::membership::absent;
use crate::peer::messages::ProposeError;

/// Begins the stop, and returns what the operator should know about it.
pub(crate) async fn stop(
    cluster: &ClusterHandle,
    by: String,
    dry_run: bool,
) -> Result<Vec<String>, OpError> {
    let status = cluster.local_status();
    let down = absent::members(&status);
    let (support, notes) = status.with_view(status.merged_at, |view| {
        let support = feature_version::check(feature_version::SHUTDOWN, view.state, view.reports);
        (support, shutdown::notes(view, &down))
    });
    // The leader checks the version of a proposal.
    if dry_run {
        support.map_err(ProposeError::Rejected)?;
    }
    let command = Command::Shutdown(ShutdownCommand::Stop { by });
    cluster.change(command, dry_run).await?;
    Ok(notes)
}

/// Ends the stop, if there is one.
pub(crate) async fn start(
    cluster: &ClusterHandle,
    by: String,
    dry_run: bool,
) -> Result<(), OpError> {
    let command = Command::Shutdown(ShutdownCommand::Start { by });
    cluster.change(command, dry_run).await
}
