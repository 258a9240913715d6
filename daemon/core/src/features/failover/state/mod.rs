//! What is stored and reported about failovers.

pub mod flush_marks;
pub mod health;

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::base::{Epoch, MemberName};
use crate::base::{Incarnation, Lsn, TimelineId};

/// Unreachable members that may hold an acknowledged write.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct MissingMembers {
    /// The epoch that has ended.
    pub epoch: Epoch,
    /// All members reported missing since that epoch ended.
    pub members: BTreeSet<MemberName>,
}

/// Directs a lagging failover candidate to fetch missing WAL from the most advanced sealed member
/// and then seal again.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct FastForward {
    /// The epoch that is to be granted.
    pub target: Epoch,
    /// The candidate.
    pub member: MemberName,
    /// The incarnation of the candidate's data directory.
    pub incarnation: Incarnation,
    /// The source member, which is sealed for the same epoch.
    pub from: MemberName,
    /// The last timeline in the source's WAL.
    pub timeline: TimelineId,
    /// The end of the source's WAL.
    pub until: Lsn,
}
