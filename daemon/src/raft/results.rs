//! Result and error types of the cluster store and of the Raft RPCs.

use std::time::Duration;

use cluster_core::base::lease::LeaderVote;
use cluster_core::{Applied, NodeId, Rejected, SyncQuorumId};

/// This process's Raft role. Advisory only: authority comes from [`super::ClusterStore::renew`] and
/// [`super::ClusterStore::confirm_leadership`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Role {
    /// The latest vote known to this member.
    pub vote: Option<LeaderVote>,
    /// openraft reports this process as the leader.
    pub is_leader: bool,
    /// The leader has committed and applied an entry of its own under this vote.
    pub is_ready: bool,
    /// Whether this member is a voter now.
    pub is_voter: bool,
    /// The current leader, if known.
    pub leader: Option<NodeId>,
    /// The leader's gRPC address.
    pub leader_address: Option<String>,
    /// Raft term.
    pub term: u64,
    /// On a leader, the time since a quorum last responded. A change of this value alone does not
    /// notify watchers.
    pub quorum_ack_age: Option<Duration>,
    /// The leader has suspended heartbeats because it has lost its quorum or is yielding.
    pub is_silent: bool,
    /// This member reaches a quorum, but neither a leader nor a quorum has called it for a lease.
    pub is_unreachable: bool,
}

/// Why a proposal did not succeed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    /// The entry was committed but rejected by the state machine; nothing changed.
    #[error(transparent)]
    Rejected(#[from] Rejected),
    /// Nothing was written, because this member is not the leader.
    #[error("this member is not the Raft leader")]
    NotLeader {
        /// The current leader, if known.
        leader: Option<NodeId>,
        /// The leader's gRPC address.
        address: Option<String>,
    },
    /// The entry may still be committed later.
    #[error("timed out waiting for a Raft quorum; the change may still take effect")]
    TimedOutUnknown,
    /// Raft has stopped in this process.
    #[error("Raft has stopped: {0}")]
    Stopped(String),
}

/// A confirmed lease renewal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaseRenewal {
    /// The lease duration, counted from just before the request was sent.
    pub lease: Duration,
    /// The latest live sync quorum of the epoch.
    pub newest_quorum: SyncQuorumId,
}

/// Why a lease renewal was refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RenewRefused {
    /// The request must go to the leader.
    #[error("this member is not the Raft leader")]
    NotLeader {
        /// The current leader, if known.
        leader: Option<NodeId>,
        /// The leader's gRPC address.
        address: Option<String>,
    },
    /// The leader has not committed an entry of its own yet.
    #[error("the Raft leader was just elected and is not ready yet")]
    NotReady,
    /// The heartbeat round did not reach a quorum.
    #[error("the Raft leader could not reach a quorum")]
    NoQuorum,
    /// The caller does not hold the current epoch and must stop its primary.
    #[error("lease not granted: {why}")]
    NotGranted {
        /// How the cluster state differs from the request.
        why: String,
    },
    /// Raft has stopped in this process.
    #[error("Raft has stopped: {0}")]
    Stopped(String),
}

/// Why a membership change failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MembershipError {
    /// This member is not the leader.
    #[error("this member is not the Raft leader")]
    NotLeader,
    /// Another change is in progress, or the new node is not catching up.
    #[error("could not change the Raft voters: {0}")]
    Refused(String),
    /// The change may still take effect later.
    #[error("timed out waiting for a Raft quorum; the change may still take effect")]
    TimedOutUnknown,
}

/// A proposal that was committed and applied locally.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Written {
    /// The result of applying it.
    pub applied: Applied,
    /// Its log index.
    pub index: u64,
}

/// Why a message from another member was refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// The message is addressed to another node or cluster.
    #[error("{0}")]
    WrongRecipient(String),
    /// This member is temporarily not participating in Raft.
    #[error("{0}")]
    Unavailable(String),
    /// The message could not be decoded.
    #[error("could not decode the message: {0}")]
    Undecodable(String),
    /// This member has failed permanently.
    #[error("{0}")]
    Failed(String),
}
