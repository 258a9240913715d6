//! What is stored and reported about planned work.

pub mod maintenance;
pub mod request;
pub mod schedule;
pub mod shutdown;

use serde::{Deserialize, Serialize};

/// Number of finished requests that are retained.
pub const REQUESTS_KEPT: usize = 50;

/// A pause, during which the cluster takes no automatic action.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Pause {
    /// The actor that paused the cluster.
    pub by: String,
    /// When the pause began, in Unix milliseconds. Display only.
    pub at_unix_ms: u64,
}
