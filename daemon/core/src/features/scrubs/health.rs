//! What a member reports about corruption.

use serde::{Deserialize, Serialize};

use super::state::IntegrityReport;

/// This part of a member's [`Health`](crate::Health).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScrubsHealth {
    /// What is known about corruption in its data directory.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub integrity: Option<Box<IntegrityReport>>,
}
