//! The retained revisions of the settings.

use serde::{Deserialize, Serialize};

use super::values::Settings;

/// Number of settings revisions that are retained, including the current one.
pub const REVISIONS_KEPT: usize = 20;

/// One revision of the settings.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SettingsRevision {
    /// The log index of the change, or 0 for the initial settings.
    pub revision: u64,
    /// The time of the change, in Unix milliseconds on the proposer's clock. Display only.
    pub at_unix_ms: u64,
    /// The actor and the reason.
    pub by: String,
    /// The differences from the previous revision, as `key old -> new`.
    pub changes: Vec<String>,
    /// The complete settings after the change.
    pub settings: Settings,
}

impl SettingsRevision {
    /// The changes, with the values that may be secrets masked.
    pub fn masked_changes(&self) -> Vec<String> {
        use super::secrets::mask_change;
        let changes = self.changes.iter();
        changes.map(|change| mask_change(change)).collect()
    }
}
