//! The duration of a test restore, in the text of an event or of a handoff step.

use std::time::Duration;

use crate::base::units;

/// The end of the text of a test restore. Empty if no server was started.
pub fn suffix(rto_ms: Option<u64>) -> String {
    rto_ms.map_or_else(String::new, |ms| {
        let length = units::show_duration(Duration::from_millis(ms));
        format!(", accepted queries after {length}")
    })
}
