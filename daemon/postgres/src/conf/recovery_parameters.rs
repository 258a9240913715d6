//! The parameters that recovery requires to be at least the primary's, such as `max_connections`.
//!
//! Only a primary that starts without recovery can record a lower value. Recovery also enforces the
//! values in older WAL, so after a crash the server must start with its previous ones.

use std::collections::BTreeMap;

use crate::ConfigFiles;
use crate::datadir::control_data::{ControlData, RecoveryParameters, recovery_default};

impl ConfigFiles {
    /// The minimum value of each recovery parameter for the next start.
    pub(crate) fn minimum_recovery_parameters(&self, control: &ControlData) -> RecoveryParameters {
        let mut minimum = control.recovery_parameters.clone();
        if !control.is_clean() {
            let previous = self.last_recovery_parameters();
            for (name, minimum) in &mut minimum {
                *minimum = (*minimum).max(previous.get(*name).copied().unwrap_or(0));
            }
        }
        minimum
    }

    /// The recovery parameters that are configured below their minimum, with the configured values.
    pub(crate) fn lowered_parameters(&self, minimum: &RecoveryParameters) -> RecoveryParameters {
        let wanted = self.current_parameters();
        let mut lowered = BTreeMap::new();
        for (name, minimum) in minimum {
            let configured = match wanted.get(*name) {
                Some(value) => value.parse::<u32>().ok(),
                // A parameter that is no longer set returns to its default.
                None => Some(recovery_default(name, self.binaries.major())),
            };
            if let Some(configured) = configured.filter(|configured| configured < minimum) {
                lowered.insert(*name, configured);
            }
        }
        lowered
    }
}
