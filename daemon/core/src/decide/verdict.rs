//! The result of one of the leader's rules.

use crate::change::Command;
use crate::model::NodeId;
use crate::model::ids::MemberName;

use super::reason::Reason;

/// The result of one decision rule.
#[derive(Clone, Debug, PartialEq)]
pub enum Verdict {
    /// The rule does not apply.
    Pass,
    /// This rule cannot act yet. Later rules still may.
    Wait(Reason),
    /// Propose this command.
    Propose(Box<Command>, Reason),
    /// Change the Raft membership.
    Voters(VoterChange, Reason),
    /// Ask this member to start a Raft election.
    Elect(MemberName, Reason),
}

/// A Raft membership change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum VoterChange {
    /// Add a non-voting node that catches up with the log.
    AddLearner {
        /// The node's id.
        node: NodeId,
        /// The node's gRPC address.
        peer: String,
    },
    /// Replace a voter with a learner that has caught up.
    Swap {
        /// The voter to remove.
        old: NodeId,
        /// The learner to make a voter.
        new: NodeId,
    },
    /// Make a new member's learner a voter.
    Add(NodeId),
    /// Remove a node that belongs to no member.
    Remove(NodeId),
}

/// Shorthand for [`Verdict::Propose`].
pub(super) fn propose(command: Command, reason: Reason) -> Verdict {
    Verdict::Propose(Box::new(command), reason)
}
