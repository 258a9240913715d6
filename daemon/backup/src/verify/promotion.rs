//! The reply of `clusterd-backup drill promote`.

use cluster_core::Lsn;
use serde::{Deserialize, Serialize};

use super::report::Findings;

/// A temporary copy of a standby that was promoted and accepted a write.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PromotedCopy {
    /// The end of the WAL that it replayed.
    pub end: Lsn,
    /// The time from the state of the standby until the write was committed, in milliseconds.
    pub promotion_ms: u64,
    /// The checks of its tables.
    pub findings: Findings,
}
