//! Starts scrubs (data corruption checks).

use cluster_core::Command;

use crate::api::error::OpError;
use crate::api::handle::ClusterHandle;
use crate::peer::messages::ProposeError;
use crate::sys::limits;

/// Requests a scrub on every member and returns the log index that identifies it.
pub(crate) async fn start(cluster: &ClusterHandle, by: String) -> Result<u64, OpError> {
    let mut updates = cluster.subscribe();
    let before = updates.borrow().state.integrity.requested;
    cluster.propose(Command::RequestScrub { by }).await?;
    let applied = updates.wait_for(|status| status.state.integrity.requested > before);
    let index = match tokio::time::timeout(limits::APPLY, applied).await {
        Ok(Ok(status)) => status.state.integrity.requested,
        _ => None,
    };
    index.ok_or(OpError::Propose(ProposeError::Unknown))
}
