//! What a member reports about its part in a restore.

use serde::{Deserialize, Serialize};

use crate::base::RequestId;

/// This part of a member's [`Health`](crate::Health).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoreHealth {
    /// The restore for which the member keeps an intact pre-restore data directory.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "keeps_aside")]
    pub keeps_previous_data: Option<RequestId>,
    /// A description of the progress of the copy that the member is making for a cluster restore.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restoring: Option<String>,
}
