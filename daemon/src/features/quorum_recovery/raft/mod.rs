//! Raft's part in the recovery from a lost majority: reading a store without a quorum, replacing
//! it, and calling other members across generations.

mod client;
mod directory;
mod exclusion;

use std::collections::BTreeSet;

use cluster_core::{ClusterState, NodeId, cluster};
use openraft::EntryPayload;

use crate::raft::store::ClusterStore;

pub use client::{CallError, MAX_MESSAGE_BYTES, SurvivorClient};
pub use directory::RaftDirectory;

/// The end of a member's log, including entries that are not known to be committed.
#[derive(Clone, Debug)]
pub struct LogEnd {
    /// The term and index of the last entry.
    pub last_entry: (u64, u64),
    /// The state after that entry.
    pub state: ClusterState,
    /// The voters; two sets during a membership change.
    pub voters: Vec<BTreeSet<NodeId>>,
}

impl ClusterStore {
    /// Applies the whole log to a copy of the state. The lost leader may have committed entries
    /// without telling this member.
    pub fn log_end(&self) -> LogEnd {
        let applied = self.state();
        let (entries, last) = self.shared.log.entries_after(applied.index);
        let mut state = ClusterState::clone(&applied.state);
        for entry in entries {
            if let EntryPayload::Normal(stamp) = &entry.payload {
                // A rejected command changes nothing, as in the state machine.
                let _ = cluster::apply::apply(&mut state, entry.log_id.index, stamp);
            }
        }
        let metrics = self.metrics();
        let configurations = metrics.membership_config.membership().get_joint_config();
        LogEnd {
            last_entry: last.map_or((0, 0), |last| (last.leader_id.term, last.index)),
            state,
            voters: configurations
                .iter()
                .map(|voters| voters.iter().copied().map(NodeId).collect())
                .collect(),
        }
    }
}
