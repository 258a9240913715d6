//! The record of a recovery from the permanent loss of the Raft majority.

use std::collections::BTreeSet;
use std::fmt;

use serde::{Deserialize, Serialize};

use crate::model::cluster::state::ClusterState;
use crate::model::epoch::Epoch;
use crate::model::ids::{MemberName, NodeId};
use crate::model::replication::sync_quorum::SyncQuorum;
use crate::model::site::WalEnd;

/// Part of the leader's explanation when no survivor could replay the archive.
pub const ARCHIVE_NOT_REPLAYED: &str = "could not replay the archived WAL";

/// The generation of a Raft group, which every Raft message carries.
///
/// The upper half counts the recoveries. The lower half is random, so that two recoveries that
/// raced get different generations.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub struct RaftGeneration(pub u64);

impl RaftGeneration {
    /// The generation that a recovery of this one creates.
    pub fn next(self, random: u32) -> RaftGeneration {
        RaftGeneration((((self.0 >> 32) + 1) << 32) | u64::from(random))
    }
}

impl fmt::Display for RaftGeneration {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}-{:08x}", self.0 >> 32, self.0 & 0xFFFF_FFFF)
    }
}

/// A recovery, as recorded in the state of the group that it created.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct QuorumRecovery {
    /// The generation of the new group.
    pub generation: RaftGeneration,
    /// The members that the operator declared lost and fenced.
    pub lost: BTreeSet<MemberName>,
    /// An epoch without a primary. It stands for all epochs that the lost majority may have used.
    pub epoch: Epoch,
    /// The archived position that the first primary must reach.
    pub archived: Option<WalEnd>,
    /// Whether it is proven that no acknowledged commit is lost.
    pub is_lossless: bool,
}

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
