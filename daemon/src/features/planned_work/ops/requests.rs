//! Submits and cancels requests (switchover, failover, restart, reload and reinit), and pauses and
//! resumes the cluster.

use cluster_core::features::planned_work::admission;
use cluster_core::{Command, MemberName, RequestId, RequestKind, RequestOutcome};

use crate::api::error::OpError;
use crate::api::handle::{ClusterHandle, request_id};
use crate::features::membership::absent;

/// Records a request and returns its id, which is generated if `id` is empty.
pub(crate) async fn submit(
    cluster: &ClusterHandle,
    id: &str,
    kind: RequestKind,
    expected_primary: Option<MemberName>,
    by: String,
    dry_run: bool,
) -> Result<RequestId, OpError> {
    if let Some(expected) = expected_primary
        && cluster.holder().as_ref() != Some(&expected)
    {
        return Err(OpError::Refused(format!(
            "{expected} is not the current primary (see `clusterctl list`)"
        )));
    }
    let id = request_id(id)?;
    // The dry run of a switchover or failover explains its obstacles in its notes.
    if !(dry_run && kind.moves_primary()) {
        absent::check(cluster, |view, down| {
            // A client that resends a request only follows it.
            admission::request(view, &kind, down).filter(|_| !view.state.requests.contains_key(&id))
        })
        .await?;
    }
    let command = Command::Ask {
        id: id.clone(),
        kind,
        by,
    };
    cluster.change(command, dry_run).await?;
    Ok(id)
}

/// Ends an open request as failed.
pub(crate) async fn cancel(
    cluster: &ClusterHandle,
    id: RequestId,
    by: &str,
) -> Result<(), OpError> {
    let outcome = RequestOutcome::Failed {
        why: format!("cancelled by {by}"),
    };
    cluster.change(Command::End { id, outcome }, false).await
}

/// Suspends automatic failover and all other automatic actions.
pub(crate) async fn pause(
    cluster: &ClusterHandle,
    by: String,
    dry_run: bool,
) -> Result<(), OpError> {
    cluster.change(Command::Pause { by }, dry_run).await
}

/// Ends the cluster, if this member is its primary.
pub(crate) async fn dissolve(
    cluster: &ClusterHandle,
    by: String,
    dry_run: bool,
) -> Result<(), OpError> {
    let member = cluster.local_status().me.clone();
    cluster
        .change(Command::Dissolve { member, by }, dry_run)
        .await
}

/// Ends a pause.
pub(crate) async fn resume(
    cluster: &ClusterHandle,
    by: String,
    dry_run: bool,
) -> Result<(), OpError> {
    cluster.change(Command::Resume { by }, dry_run).await
}
