//! The commands that record lasting problems and webhook delivery positions.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::base::MemberName;
use crate::base::delivery::OpenProblem;

/// A change of what the webhooks have been told.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub enum WebhooksCommand {
    /// Advances the positions of these webhooks, and removes those of all others.
    RecordPositions {
        /// By webhook name: the log index up to which no event is left to deliver.
        positions: BTreeMap<String, u64>,
    },
    /// Adds a history entry for each problem whose start or end is not recorded yet.
    RecordProblems {
        /// The problems that have lasted.
        started: Vec<OpenProblem>,
        /// The problems that are gone.
        ended: Vec<OpenProblem>,
    },
}

impl WebhooksCommand {
    /// Whether the leader accepts this command from the member `from`. A former leader may still
    /// report what it delivered.
    pub fn may_come_from(&self, _from: &MemberName) -> bool {
        true
    }
}
