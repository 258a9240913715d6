//! What a member reports about its daemon.

use serde::{Deserialize, Serialize};

/// This part of a member's [`Health`](crate::Health).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MembershipHealth {
    /// Whether PostgreSQL is about to stop because the member was asked to leave.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_leaving: bool,
    /// The feature version of its daemon.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub feature_version: Option<u32>,
    /// The kernel's id of the current boot of its host.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub boot_id: Option<String>,
}
