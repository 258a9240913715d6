//! The duration of a test restore, as part of the text of an event or of a handoff step.
//!
//! That text outlives the record of the run, and its delimiter is part of the stored format.

use std::time::Duration;

use crate::base::units;

const DELIMITER: &str = ", accepted queries after ";

/// The end of the text of a test restore. Empty if no server was started.
pub fn suffix(rto_ms: Option<u64>) -> String {
    rto_ms.map_or_else(String::new, |ms| {
        let length = units::show_duration(Duration::from_millis(ms));
        format!("{DELIMITER}{length}")
    })
}

/// The milliseconds in a text that ends with a [`suffix`].
pub fn parse(text: &str) -> Option<u64> {
    let (_, length) = text.rsplit_once(DELIMITER)?;
    u64::try_from(units::duration(length).ok()?.as_millis()).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_duration_is_read_as_it_was_written() {
        for ms in [None, Some(1), Some(2345), Some(60_000), Some(7_200_000)] {
            assert_eq!(parse(&format!("backup one{}", suffix(ms))), ms);
        }
    }
}
