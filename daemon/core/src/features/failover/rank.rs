//! The order in which members are chosen as the primary or the standby leader.

use std::cmp::Reverse;

use super::limitations::{Limitations, Severity};
use crate::base::{Lsn, MemberName};
use crate::cluster::view::ClusterView;

/// A member's rank. The fields are compared in order, and the least rank is the best.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Rank<Wal> {
    /// The WAL that the member would start with, so that no preference can cost a commit. In a
    /// switchover this is `()`, because any target receives all of it.
    pub wal: Reverse<Wal>,
    pub is_corrupt: bool,
    pub is_replay_blocked: bool,
    pub is_stopped: bool,
    pub limitations: Severity,
    pub priority: Reverse<u32>,
    pub was_primary: bool,
    /// A minor upgrade moves the primary to an upgraded member.
    pub server_version: Reverse<Option<u32>>,
    /// The end of the WAL that it already has.
    pub received: Reverse<Lsn>,
    pub member: MemberName,
}

impl<Wal> Rank<Wal> {
    /// The rank of a running standby.
    pub fn of(view: &ClusterView, member: &MemberName, wal: Wal, received: Lsn) -> Self {
        Rank {
            wal: Reverse(wal),
            is_corrupt: view.is_corrupt(member),
            is_replay_blocked: false,
            is_stopped: false,
            limitations: Limitations::of(view, member).severity(),
            priority: Reverse(view.state.tags_of(member).priority()),
            was_primary: false,
            server_version: Reverse(view.fresh(member).and_then(|report| report.server_version)),
            received: Reverse(received),
            member: member.clone(),
        }
    }

    /// Whether the member could be promoted at once, with intact data.
    pub fn is_ready(&self) -> bool {
        !(self.is_corrupt || self.is_replay_blocked || self.is_stopped)
    }
}
