//! What the history last said about a member, which must outlast its entries and the Raft leader.

use serde::{Deserialize, Serialize};

use crate::base::NodeId;

/// The recorded presence of one member. No decision about PostgreSQL depends on it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Presence {
    /// The Raft node that this describes. A member's replacement has another one.
    pub node: NodeId,
    /// The boot of the host on which it was last seen.
    pub boot_id: Option<String>,
    /// While it is lost: when it fell silent, in Unix milliseconds. Display only.
    pub lost_unix_ms: Option<u64>,
}
