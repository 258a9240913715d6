//! The latest store mark seen from each peer. Authentication is in [`crate::peer::handshake`].

use std::collections::BTreeMap;

use cluster_proto::v1;
use parking_lot::Mutex;

use crate::raft::storage::mark::StoreMark;

/// The latest store mark that this process has seen from each peer.
#[derive(Debug, Default)]
pub struct SeenMarks {
    by_node: Mutex<BTreeMap<u64, StoreMark>>,
}

impl SeenMarks {
    /// The latest mark seen from `node`.
    pub fn of(&self, node: u64) -> StoreMark {
        let seen = self.by_node.lock();
        seen.get(&node).copied().unwrap_or_default()
    }

    /// Records a mark received from `node`.
    pub fn record(&self, node: u64, mark: StoreMark) {
        let mut seen = self.by_node.lock();
        let known = seen.entry(node).or_default();
        // A later start with fewer writes is a rollback, whose proof must be kept.
        if mark.is_later_than(*known) && mark.sequence >= known.sequence {
            *known = mark;
        }
    }
}

impl From<StoreMark> for v1::StoreMark {
    fn from(mark: StoreMark) -> v1::StoreMark {
        v1::StoreMark {
            boot: mark.boot,
            nonce: mark.nonce,
            sequence: mark.sequence,
        }
    }
}

impl From<v1::StoreMark> for StoreMark {
    fn from(mark: v1::StoreMark) -> StoreMark {
        StoreMark {
            boot: mark.boot,
            nonce: mark.nonce,
            sequence: mark.sequence,
        }
    }
}
