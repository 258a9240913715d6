//! What a member reports about its checks and its host.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::host::HostFacts;
use crate::base::check::CheckResult;

/// This part of a member's [`Health`](crate::Health).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChecksHealth {
    /// The latest result of each check, by its name, such as `replication-login`.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub checks: BTreeMap<String, CheckResult>,
    /// The required checks that have no recent result.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub unknown_checks: BTreeSet<String>,
    /// What is compared between hosts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub host: Option<Box<HostFacts>>,
}
