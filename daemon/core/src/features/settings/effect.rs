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
    /// What the member's config file sets. `None`: unknown, as on a member of 0.4.0.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub file: Option<FileValues>,
}

/// The values that compete with the settings on one member, by settings key and with secrets masked.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct FileValues {
    /// From its config file.
    pub own: BTreeMap<String, String>,
    /// From the config files of the other members.
    pub inherited: BTreeMap<String, String>,
}
