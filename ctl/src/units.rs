//! Parses and formats durations, timestamps and sizes. Timestamps are always in UTC, so that
//! operators in different time zones see the same text.

use std::time::Duration;

use cluster_core::Estimate;
pub use cluster_core::base::progress::{format_bytes, format_duration};
use cluster_core::base::units;
use cluster_host::time::{InvalidTime, period_start};
pub use cluster_proto::json::format_timestamp;

/// Parses the duration of a flag, where a number without a unit means seconds.
///
/// # Errors
/// The message lists the accepted forms.
pub fn parse_duration(text: &str) -> Result<Duration, units::InvalidQuantity> {
    units::duration_or_seconds(text)
}

/// Parses the `--since` of `audit list` into Unix milliseconds. A number without a unit means seconds.
///
/// # Errors
/// It is neither a time, nor a date, nor an age.
pub fn parse_since(text: &str) -> Result<u64, InvalidTime> {
    match text.trim().parse::<u64>() {
        Ok(seconds) => period_start(&format!("{seconds}s")),
        Err(_) => period_start(text),
    }
}

/// Parses the interval of `--watch` into seconds.
///
/// # Errors
/// It is not a duration, or out of range.
pub fn parse_interval(text: &str) -> Result<u32, String> {
    let interval = parse_duration(text).map_err(|error| error.to_string())?;
    match u32::try_from(interval.as_secs()) {
        Ok(seconds @ 1..=3600) if interval.subsec_nanos() == 0 => Ok(seconds),
        _ => Err("expected whole seconds, from 1s to 1h".to_owned()),
    }
}

/// Formats a duration with its precision: `at least 2.5 s`.
pub fn format_estimate(estimate: Estimate) -> String {
    match estimate {
        Estimate::Measured(ms) => format_duration(ms),
        Estimate::AtLeast(ms) => format!("at least {}", format_duration(ms)),
        Estimate::AtMost(ms) => format!("at most {}", format_duration(ms)),
        Estimate::Unknown => "unknown".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formats_timestamps_around_leap_days() {
        assert_eq!(format_timestamp(0), "1970-01-01 00:00:00 UTC");
        assert_eq!(format_timestamp(951_782_400_000), "2000-02-29 00:00:00 UTC");
        assert_eq!(
            format_timestamp(1_709_251_199_999),
            "2024-02-29 23:59:59 UTC"
        );
        assert_eq!(
            format_timestamp(1_709_251_200_000),
            "2024-03-01 00:00:00 UTC"
        );
        assert_eq!(
            format_timestamp(4_102_444_800_000),
            "2100-01-01 00:00:00 UTC"
        );
    }

    #[test]
    fn formats_durations_compactly() {
        assert_eq!(format_duration(250), "250 ms");
        assert_eq!(format_duration(2749), "2.7 s");
        assert_eq!(format_duration(720_000), "12 min");
        assert_eq!(format_duration(11_100_000), "3 h 5 min");
        assert_eq!(format_duration(187_200_000), "2 d 4 h");
    }

    #[test]
    fn printed_times_and_durations_are_read_back() {
        for ms in [0, 250, 2700, 61_000, 720_000, 11_100_000, 187_200_000] {
            assert_eq!(
                parse_duration(&format_duration(ms)),
                Ok(Duration::from_millis(ms))
            );
            let age = format!("{} ago", format_duration(ms));
            assert!(cluster_host::time::parse(&age).is_ok(), "{age}");
        }
        let printed = format_timestamp(951_782_400_000);
        assert_eq!(
            cluster_host::time::period_start(&printed).ok(),
            Some(951_782_400_000)
        );
        assert_eq!(parse_interval("1 min"), Ok(60));
        assert!(parse_interval("0").is_err());
    }

    #[test]
    fn formats_sizes_compactly() {
        assert_eq!(format_bytes(17), "17 B");
        assert_eq!(format_bytes(1 << 20), "1 MB");
        assert_eq!(format_bytes(3 << 29), "1.5 GB");
    }

    #[test]
    fn parses_durations_with_and_without_unit() {
        assert_eq!(parse_duration("30"), Ok(Duration::from_secs(30)));
        assert_eq!(parse_duration("250ms"), Ok(Duration::from_millis(250)));
        assert_eq!(parse_duration("1d"), Ok(Duration::from_secs(86_400)));
        assert!(parse_duration("soon").is_err());
    }
}
