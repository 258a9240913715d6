//! The reasons for rejecting a command.

use serde::{Deserialize, Serialize};

use super::epoch::Epoch;
use super::ids::{MemberName, SyncQuorumId};
use super::wal::timeline::TimelineId;

/// Why a command was rejected. The cluster state is unchanged.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum Rejected {
    /// The command is not valid in the current cluster state.
    #[error("{0}")]
    #[serde(rename = "WrongMoment")]
    InvalidState(String),
    /// The command names the wrong epoch.
    #[error("stale command: it names epoch {given}, but epoch {due} is expected")]
    WrongEpoch {
        /// The epoch in the command.
        given: Epoch,
        /// The expected epoch.
        due: Epoch,
    },
    /// The epoch is in the wrong phase.
    #[error("epoch {epoch} is {phase}, but the command requires it to be {needed}")]
    WrongPhase {
        /// The epoch.
        epoch: Epoch,
        /// The current phase.
        phase: String,
        /// The required phase.
        needed: &'static str,
    },
    /// No such member.
    #[error("there is no member `{0}` (see `clusterctl list`)")]
    UnknownMember(MemberName),
    /// The member's data directory has a different incarnation than the command names.
    #[error("stale command: the data directory of {member} has been replaced or rewound")]
    WrongIncarnation {
        /// The member.
        member: MemberName,
    },
    /// The live sync quorums changed after the decision was made.
    #[error("stale command: the synchronous quorum changed after the decision was made")]
    LiveChanged,
    /// A sync quorum has an invalid id, epoch, member set or LSN.
    #[error("{0}")]
    BadRule(String),
    /// In `strict` mode, a sync quorum must require at least `k_min` acknowledgements.
    #[error("synchronous quorum of {k} standbys rejected: mode strict requires at least {k_min}")]
    BelowMinimum {
        /// The number of acknowledgements that the quorum requires.
        k: u32,
        /// The configured minimum.
        k_min: u32,
    },
    /// Too many sync quorum proposals are open. One must be activated or withdrawn first.
    #[error("{0} synchronous quorum proposals are already open")]
    TooManyProposals(usize),
    /// Only a proposal can be withdrawn, not the epoch's first or the activated sync quorum.
    #[error("synchronous quorum {0} is not an open proposal of this epoch")]
    NotAProposal(SyncQuorumId),
    /// Too few members of the sync quorum have flushed the LSN.
    #[error("synchronous quorum {rule} requires {needed} acknowledgements, but has {have}")]
    NotConfirmed {
        /// The quorum's id.
        rule: SyncQuorumId,
        /// The number of acknowledgements required.
        needed: u32,
        /// The number of quorum members, with matching incarnation, that have acknowledged.
        have: u32,
    },
    /// A seal that the grant depends on is invalid.
    #[error("invalid seal of {member}: {why}")]
    BadSeal {
        /// The sealed member.
        member: MemberName,
        /// Why the seal is invalid.
        why: String,
    },
    /// An acknowledged write may be missing, because the sealed members do not block every live
    /// sync quorum.
    #[error("failover could lose an acknowledged write: waiting for a seal from {}", list(.missing))]
    NotBlocked {
        /// The members whose seals would allow the failover.
        missing: Vec<MemberName>,
    },
    /// The candidate has less WAL than another sealed member.
    #[error("cannot promote {member}: sealed member {best} has more WAL")]
    BehindBest {
        /// The candidate.
        member: MemberName,
        /// The more advanced member.
        best: MemberName,
    },
    /// One or more settings are invalid.
    #[error("{}", .0.join("; "))]
    BadSettings(Vec<String>),
    /// The settings were changed concurrently.
    #[error(
        "the settings were changed concurrently: they are at revision {revision}, not \
         {expected} (review them and retry)"
    )]
    SettingsMoved {
        /// The revision that the change is based on.
        expected: u64,
        /// The current revision.
        revision: u64,
    },
    /// The timeline is already allocated.
    #[error("timeline {0} is already allocated")]
    TimelineUsed(TimelineId),
    /// The schedule slot is occupied.
    #[error(
        "a {what} is already scheduled for {due}; cancel it first (`clusterctl cancel schedule`)"
    )]
    Scheduled {
        /// The scheduled action.
        what: String,
        /// When it is due.
        due: String,
    },
    /// There is no schedule to cancel.
    #[error("{0}")]
    NotScheduled(String),
    /// An operator request cannot be accepted.
    #[error("{0}")]
    Refused(String),
}

fn list(members: &[MemberName]) -> String {
    let names: Vec<&str> = members.iter().map(MemberName::as_str).collect();
    names.join(", ")
}
