//! What a member reports about the effect of the settings.

use serde::{Deserialize, Serialize};

use super::effect::SettingsEffect;
use super::pending::{ParameterRefusal, PendingRestartReport};

/// This part of a member's [`Health`](crate::Health).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SettingsHealth {
    /// Changes that require a restart, or `None` if not yet known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pending_restart: Option<PendingRestartReport>,
    /// Set if PostgreSQL failed to start with new parameters and runs with the previous ones.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub refusal: Option<ParameterRefusal>,
    /// The effect of the settings. `None` if the member's version does not report it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "settings_effect")]
    pub effect: Option<Box<SettingsEffect>>,
}
