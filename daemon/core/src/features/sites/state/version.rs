//! Orders the reports of a site.

use serde::{Deserialize, Serialize};

/// Orders the reports of one site, which arrive late and out of order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ReportVersion {
    /// The Raft generation of the latest quorum recovery, which can lower the index; 0 without one.
    pub generation: u64,
    /// The applied log index.
    pub index: u64,
}
