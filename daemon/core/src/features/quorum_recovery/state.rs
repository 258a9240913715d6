//! The record of a recovery from the permanent loss of the Raft majority.

use std::collections::BTreeSet;
use std::fmt;

use serde::{Deserialize, Serialize};

use crate::base::{Epoch, MemberName, WalEnd};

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
