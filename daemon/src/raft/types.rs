//! The openraft type configuration and its aliases.

use std::fmt;
use std::io::Cursor;

use cluster_core::{Applied, Rejected, StampedCommand};
use openraft::raft::AppendEntriesRequest;
use serde::{Deserialize, Serialize};

openraft::declare_raft_types!(
    /// The types that openraft is instantiated with.
    pub TypeConfig:
        D = StampedCommand,
        R = ApplyResult,
        NodeId = u64,
        Node = PeerNode,
        Entry = openraft::Entry<TypeConfig>,
        SnapshotData = Cursor<Vec<u8>>,
        AsyncRuntime = super::async_runtime::CoalescedRuntime,
);

/// The openraft handle.
pub type Raft = openraft::Raft<TypeConfig>;
/// One entry of the log.
pub type Entry = openraft::Entry<TypeConfig>;
/// Term, node and index of an entry.
pub type LogId = openraft::LogId<u64>;
/// A vote: term, node, and whether a quorum granted it.
pub type Vote = openraft::Vote<u64>;
/// The error type of the storage traits.
pub type StorageError = openraft::StorageError<u64>;
/// A membership configuration and the log id that set it.
pub type StoredMembership = openraft::StoredMembership<u64, PeerNode>;
/// Snapshot metadata.
pub type SnapshotMeta = openraft::SnapshotMeta<u64, PeerNode>;
/// A snapshot with its metadata.
pub type Snapshot = openraft::Snapshot<TypeConfig>;

/// An empty append, which asserts leadership under `vote`.
pub fn empty_append(vote: Vote) -> AppendEntriesRequest<TypeConfig> {
    AppendEntriesRequest {
        vote,
        prev_log_id: None,
        entries: Vec::new(),
        leader_commit: None,
    }
}

/// The result of applying an entry. It is never stored or sent.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct ApplyResult {
    /// The result of `apply`; `None` for entries without a command.
    #[serde(skip)]
    pub outcome: Option<Result<Applied, Rejected>>,
}

/// The name and address of a Raft node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PeerNode {
    /// The member's name.
    pub name: String,
    /// The gRPC address, as `host:port`.
    pub address: String,
}

impl fmt::Display for PeerNode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} ({})", self.name, self.address)
    }
}

/// The identity of a Raft store, persisted once when the member forms or joins the group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Identity {
    /// The cluster's id.
    pub cluster_id: String,
    /// The cluster's generation.
    pub generation: u64,
    /// This member's Raft node id, which is never reused.
    pub node_id: u64,
    /// The initial voters. Set only on the member that coordinates group formation.
    pub founders: Vec<Founder>,
}

/// One of the initial voters.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Founder {
    /// The 1-based position in the sorted member list.
    pub node_id: u64,
    /// The voter's name and address.
    pub node: PeerNode,
}
