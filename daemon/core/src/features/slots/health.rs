//! What a member reports about its replication slots.

use serde::{Deserialize, Serialize};

use super::state::SlotStatus;
use crate::base::slot::SlotReport;

/// This part of a member's [`Health`](crate::Health).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SlotsHealth {
    /// The member's replication slots, and any missing permanent slots.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[serde(rename = "slots")]
    pub observed: Vec<SlotReport>,
    /// What else a change of primary needs to know about them.
    #[serde(default, skip_serializing_if = "SlotStatus::is_empty")]
    #[serde(rename = "slot_status")]
    pub status: SlotStatus,
}
