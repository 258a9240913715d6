//! What a member reports about parameters that are not in effect.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::parameters::NEEDED_BY_RECOVERY;

/// The changes that a running server would pick up at a restart.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PendingRestartReport {
    /// The start time of the postmaster that this applies to, in Unix milliseconds.
    pub of_unix_ms: u64,
    /// The pending changes, ordered by name.
    pub what: Vec<PendingRestart>,
    /// The running values of the parameters that a standby must not set lower than its primary.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub runs_with: BTreeMap<String, u32>,
    /// The log index that the member had applied before it looked. Earlier releases omit it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub after_index: Option<u64>,
    /// Whether the primary has unlogged tables or sequences. Checked only during a rolling restart.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_unlogged: bool,
}

/// The name of the pending change that represents a newer installed minor version.
pub const SERVER_VERSION: &str = "server_version";

/// One change that requires a restart.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PendingRestart {
    /// A parameter, or `server_version` when a newer minor version is installed.
    pub name: String,
    /// The running value.
    pub from: String,
    /// The value after a restart.
    pub to: String,
    /// Whether the WAL records a higher value, which recovery refuses to lower. The primary must
    /// first record the new value in an in-place restart; restarting only a standby has no effect.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_held: bool,
}

impl PendingRestart {
    /// Whether this raises a parameter that a standby must not set lower than its primary.
    pub fn raises(&self) -> bool {
        let number = |text: &str| text.parse::<u32>().ok();
        NEEDED_BY_RECOVERY.contains(&self.name.as_str()) && number(&self.to) > number(&self.from)
    }
}

impl std::fmt::Display for PendingRestart {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} {} -> {}", self.name, self.from, self.to)
    }
}

/// A PostgreSQL start that failed because of its parameters.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ParameterRefusal {
    /// Every parameter that differs from the last successful start.
    pub parameters: Vec<RefusedParameter>,
    /// PostgreSQL's error message.
    pub why: String,
}

/// One parameter of a [`ParameterRefusal`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RefusedParameter {
    /// The parameter name.
    pub name: String,
    /// The requested value, or `None` for PostgreSQL's default.
    pub wanted: Option<String>,
    /// The value in effect, or `None` for PostgreSQL's default.
    pub kept: Option<String>,
}

/// Masks the values that may be secrets.
impl std::fmt::Display for ParameterRefusal {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        use super::secrets::{mask_message, mask_value};
        let assignments = self.parameters.iter().map(|parameter| {
            let (name, wanted) = (&parameter.name, parameter.wanted.as_deref());
            let value = wanted.map_or("default", |value| mask_value(name, value));
            format!("{name} = {value}")
        });
        let assignments: Vec<String> = assignments.collect();
        write!(f, "{}: {}", assignments.join(", "), mask_message(&self.why))
    }
}

/// Formats pending changes with their old and new values.
pub(crate) fn format_pending(parameters: &[&PendingRestart]) -> String {
    let names: Vec<String> = parameters.iter().map(ToString::to_string).collect();
    names.join(", ")
}
