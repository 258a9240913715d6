//! Formats Unix times for messages and JSON output.

use jiff::Timestamp;

/// Formats a time as Patroni does: `2026-07-24 10:00:00.123000+00:00`.
pub fn timestamp(unix_ms: u64) -> String {
    timestamp_iso(unix_ms).replacen('T', " ", 1)
}

/// Formats a time as ISO 8601: `2026-07-24T10:00:00.123000+00:00`.
pub fn timestamp_iso(unix_ms: u64) -> String {
    let time = i64::try_from(unix_ms).ok();
    let time = time.and_then(|ms| Timestamp::from_millisecond(ms).ok());
    format!("{:.6}", time.unwrap_or(Timestamp::MAX)).replace('Z', "+00:00")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_printed_as_patroni_prints_them() {
        assert_eq!(
            timestamp(951_827_696_789),
            "2000-02-29 12:34:56.789000+00:00"
        );
        assert_eq!(
            timestamp_iso(1_795_304_110_000),
            "2026-11-21T23:35:10.000000+00:00"
        );
    }
}
