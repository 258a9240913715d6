//! The latest store mark seen from each peer. Authentication is in [`crate::peer::handshake`].

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};

use crate::raft::storage::mark::StoreMark;

pub use crate::sys::secret::{Call, ClusterSecret, MIN_SECRET_LEN, PROOF_KEY};

/// The latest store mark that this process has seen from each peer.
#[derive(Debug, Default)]
pub struct SeenMarks {
    by_node: Mutex<BTreeMap<u64, StoreMark>>,
}

impl SeenMarks {
    /// The latest mark seen from `node`.
    pub fn of(&self, node: u64) -> StoreMark {
        let seen = self.by_node.lock().unwrap_or_else(PoisonError::into_inner);
        seen.get(&node).copied().unwrap_or_default()
    }

    /// Records a mark received from `node`.
    pub fn record(&self, node: u64, mark: StoreMark) {
        let mut seen = self.by_node.lock().unwrap_or_else(PoisonError::into_inner);
        let known = seen.entry(node).or_default();
        if mark.is_later_than(*known) {
            *known = mark;
        }
    }
}
