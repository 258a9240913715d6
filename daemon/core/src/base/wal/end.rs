//! The end of a server's WAL.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::lsn::Lsn;
use super::timeline::TimelineId;

/// The end of WAL of a server or a site.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct WalEnd {
    /// The last timeline.
    pub timeline: TimelineId,
    /// The end of the last record.
    pub lsn: Lsn,
}

impl WalEnd {
    /// Whether WAL that ends here is known to include `other`. A later timeline proves nothing,
    /// because it may have forked before `other`.
    pub fn includes(self, other: WalEnd) -> bool {
        self.timeline == other.timeline && self.lsn >= other.lsn
    }
}

impl fmt::Display for WalEnd {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{} on timeline {}", self.lsn, self.timeline)
    }
}
