//! How far the history has been delivered to each webhook.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// The delivery positions, from which a new Raft leader continues.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct WebhooksState {
    /// By webhook name: the log index up to which no event is left to deliver.
    pub positions: BTreeMap<String, u64>,
}
