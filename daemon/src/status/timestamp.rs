//! Formats Unix times for JSON output.

/// Formats a time as Patroni does: `2026-07-24 10:00:00.123000+00:00`.
pub fn timestamp(unix_ms: u64) -> String {
    timestamp_iso(unix_ms).replacen('T', " ", 1)
}

/// Formats a time as ISO 8601: `2026-07-24T10:00:00.123000+00:00`.
pub fn timestamp_iso(unix_ms: u64) -> String {
    let seconds = unix_ms / 1000;
    let (year, month, day) = civil(seconds / 86_400);
    format!(
        "{year:04}-{month:02}-{day:02}T{:02}:{:02}:{:02}.{:06}+00:00",
        seconds / 3600 % 24,
        seconds / 60 % 60,
        seconds % 60,
        unix_ms % 1000 * 1000
    )
}

/// Converts days since 1970 to year, month and day (Howard Hinnant's `civil_from_days`).
fn civil(days: u64) -> (u64, u64, u64) {
    let days = days + 719_468;
    let (era, day) = (days / 146_097, days % 146_097);
    let year = (day - day / 1460 + day / 36_524 - day / 146_096) / 365;
    let day = day - (365 * year + year / 4 - year / 100);
    let shifted = (5 * day + 2) / 153;
    let month = if shifted < 10 {
        shifted + 3
    } else {
        shifted - 9
    };
    (
        year + era * 400 + u64::from(month <= 2),
        month,
        day - (153 * shifted + 2) / 5 + 1,
    )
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
