//! An unfinished quorum recovery, as an open operation.

use crate::base::operation::{Operation, OperationKind as Kind};
use crate::cluster::state::ClusterState;

pub(crate) fn quorum_recovery(state: &ClusterState) -> Option<Operation> {
    let (recovery, _) = state.open_recovery()?;
    let next = "wait for a survivor to be promoted (see `clusterctl explain`)";
    let (kind, id) = (Kind::QuorumRecovery, recovery.generation);
    // A standby cluster promotes nobody, so its recovery ends when the new Raft group forms.
    let is_active = state.settings.standby_cluster.is_none();
    is_active.then(|| Operation::new(kind, id, "quorum recovery", "promoting", next))
}
