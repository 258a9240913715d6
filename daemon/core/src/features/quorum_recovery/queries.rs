//! What the cluster state says about quorum recovery.

use super::state::{QuorumRecovery, RaftGeneration};
use crate::base::{MemberName, NodeId, SyncQuorum};
use crate::cluster::state::ClusterState;

impl ClusterState {
    /// The latest recovery and the survivors that must seal, until a primary is activated.
    pub fn open_recovery(&self) -> Option<(&QuorumRecovery, &SyncQuorum)> {
        let recovery = self.quorum_recovery.as_ref()?;
        let mut quorums = self.live_quorums.iter();
        let survivors = quorums.find(|quorum| quorum.epoch == recovery.epoch)?;
        Some((recovery, survivors))
    }

    /// Whether a recovery has excluded this Raft node of the same cluster. A survivor that has not
    /// received the recovery plan yet is not excluded.
    pub fn supersedes(&self, name: &MemberName, node: NodeId, generation: RaftGeneration) -> bool {
        let recovery = self.quorum_recovery.as_ref();
        let member = self.members.get(name);
        recovery.is_some_and(|recovery| recovery.generation > generation)
            && member.is_none_or(|member| member.node != node)
    }
}
