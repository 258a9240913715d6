//! Parses the durations in flags.

use std::time::Duration;

use cluster_core::model::units::{self, InvalidQuantity};

/// Parses the common syntax and, with a warning, the ambiguous comma that release 0.1.0 accepted.
pub fn parse(text: &str) -> Result<Duration, InvalidQuantity> {
    let Some(time) = units::duration_with_ambiguous_comma(text) else {
        return units::duration(text);
    };
    eprintln!(
        "warning: `{text}` was read as {}s, with the comma as a decimal separator (use a decimal \
         point, or no separator)",
        time.as_secs_f64()
    );
    Ok(time)
}
