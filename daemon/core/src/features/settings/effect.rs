//! Whether the parameters in the settings are those that a member's server uses.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// What a member found after applying the settings.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SettingsEffect {
    /// The revision that this, the pending restarts and the refusal describe. `None`: unknown.
    pub revision: Option<u64>,
    /// What overrides a parameter that is set, or that this revision has removed.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub overrides: BTreeMap<String, String>,
    /// A checksum of each value set with `ALTER SYSTEM`, too short to reveal a secret.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub altered: BTreeMap<String, u16>,
}
