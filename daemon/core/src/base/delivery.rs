//! How far the history has been delivered to each webhook, and which problems they were told of.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

/// A problem is reported when it has been present for this long.
pub const START_AFTER: Duration = Duration::from_secs(30);

/// A problem has ended when it has been absent for this long, so one that flaps is reported once.
pub const END_AFTER: Duration = Duration::from_secs(10);

/// Further problems are reported as these end.
pub const MAX_OPEN_PROBLEMS: usize = 32;

/// The delivery positions, from which a new Raft leader continues.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct WebhooksState {
    /// By webhook name: the log index up to which no event is left to deliver.
    pub positions: BTreeMap<String, u64>,
    /// The problems whose start is recorded in the history, but not their end.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub problems: Vec<OpenProblem>,
}

/// A lasting problem, which its code and its member identify.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct OpenProblem {
    /// The name of the code.
    pub code: String,
    /// The member, or empty for the whole cluster.
    pub member: String,
    /// What is wrong.
    pub summary: String,
    /// The cause, unless it may quote a path or a server error, which could contain a secret.
    pub cause: Option<String>,
}
