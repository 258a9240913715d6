//! The open operations of every feature.

use super::state::ClusterState;
use crate::base::operation::Operation;
use crate::features::planned_work::operations;
use crate::features::{backups, drills, membership, quorum_recovery, security, sites, snapshots};

impl ClusterState {
    /// Every open operation, starting with the requests in the order of their submission.
    pub fn operations(&self) -> Vec<Operation> {
        operations::requests(self)
            .chain(self.open_restore())
            .chain(self.open_upgrade())
            .chain(self.open_shutdown())
            .chain(snapshots::operations::snapshots(self))
            .chain(backups::operations::runs(self))
            .chain(drills::operations::drill(self))
            .chain(sites::operations::demotion(self))
            .chain(sites::operations::promotion(self))
            .chain(sites::operations::handoff(self))
            .chain(quorum_recovery::operations::quorum_recovery(self))
            .chain(security::operations::ca_rotation(self))
            .chain(membership::operations::joins(self))
            .chain(operations::planned(self))
            .collect()
    }
}
