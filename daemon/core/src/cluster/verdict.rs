//! The result of one of the leader's rules.

use super::command::Command;
use super::reason::Reason;
use crate::base::{MemberName, NodeId};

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
pub(crate) fn propose(command: Command, reason: Reason) -> Verdict {
    Verdict::Propose(Box::new(command), reason)
}

/// A verdict and the rule that produced it.
#[derive(Clone, Debug, PartialEq)]
pub struct RuleVerdict {
    /// The rule's name.
    pub rule: &'static str,
    /// The rule's result.
    pub verdict: Verdict,
}

impl RuleVerdict {
    /// The reason for the verdict.
    pub fn reason(&self) -> &Reason {
        match &self.verdict {
            Verdict::Pass => &Reason::AllWell,
            Verdict::Wait(reason)
            | Verdict::Propose(_, reason)
            | Verdict::Voters(_, reason)
            | Verdict::Elect(_, reason) => reason,
        }
    }
}
