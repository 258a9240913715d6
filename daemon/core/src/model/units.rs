//! Parses and formats values with units, such as `"250ms"` and `"16MB"`. As in PostgreSQL, a kB is
//! 1024 bytes.

use std::time::Duration;

use jiff::{Span, SpanRelativeTo};

/// Text that is not a number with a known unit.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidQuantity {
    /// Not a duration.
    #[error(
        "invalid duration `{0}` (expected a value such as \"250ms\", \"10s\", \"5min\", \
         \"1h\" or \"7d\")"
    )]
    Duration(String),
    /// Not a size.
    #[error("invalid size `{0}` (expected a value such as \"512kB\", \"16MB\" or \"4GB\")")]
    Size(String),
}

/// Splits `"250 ms"` into the number and the unit.
fn split(text: &str) -> Option<(u64, &str)> {
    let text = text.trim();
    let end = text
        .find(|c: char| !c.is_ascii_digit())
        .unwrap_or(text.len());
    let (digits, unit) = text.split_at(end);
    Some((digits.parse().ok()?, unit.trim()))
}

/// Parses a duration such as `"250ms"`, `"10s"`, `"5min"`, `"1h30m"` or `"7d"`, rounded up to whole
/// milliseconds. A day is 24 hours. Only `"0"` needs no unit: a retention of `7` must not be taken
/// for seven seconds.
///
/// # Errors
///
/// The text is invalid. The message shows the expected format.
pub fn duration(text: &str) -> Result<Duration, InvalidQuantity> {
    postgres_duration(text)
        .or_else(|| span(text))
        .ok_or_else(|| InvalidQuantity::Duration(text.to_owned()))
}

/// Parses the forms of [`duration`] that PostgreSQL and release 0.1.0 also accept: an integer and
/// `ms`, `s`, `min` or `h`.
pub(crate) fn postgres_duration(text: &str) -> Option<Duration> {
    let (number, unit) = split(text)?;
    let factor = match unit {
        "ms" => 1,
        "s" => 1000,
        "min" => 60_000,
        "h" => 3_600_000,
        "" if number == 0 => 0,
        _ => return None,
    };
    number.checked_mul(factor).map(Duration::from_millis)
}

fn span(text: &str) -> Option<Duration> {
    let span: Span = text.trim().parse().ok()?;
    let exact = span.to_duration(SpanRelativeTo::days_are_24_hours()).ok()?;
    let nanoseconds = u128::try_from(exact.as_nanos()).ok()?;
    let ms = u64::try_from(nanoseconds.div_ceil(1_000_000)).ok()?;
    Some(Duration::from_millis(ms))
}

/// Parses a size such as `"512kB"`, `"16MB"`, `"4GB"` or `"1TB"` into bytes. `"0"` needs no unit.
///
/// # Errors
///
/// The text is invalid. The message shows the expected format.
pub fn bytes(text: &str) -> Result<u64, InvalidQuantity> {
    let bad = || InvalidQuantity::Size(text.to_owned());
    let (number, unit) = split(text).ok_or_else(bad)?;
    let factor = match unit {
        "B" => 1,
        "kB" => 1 << 10,
        "MB" => 1 << 20,
        "GB" => 1 << 30,
        "TB" => 1_u64 << 40,
        "" if number == 0 => 0,
        _ => return Err(bad()),
    };
    number.checked_mul(factor).ok_or_else(bad)
}

/// Formats a duration in the shortest form that [`duration`] parses to the same value.
pub fn show_duration(time: Duration) -> String {
    let ms = u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
    let units = [("h", 3_600_000), ("min", 60_000), ("s", 1000)];
    show(ms, &units, "ms")
}

/// Formats a size in the shortest form that [`bytes`] parses to the same value.
pub fn show_bytes(bytes: u64) -> String {
    let units = [
        ("TB", 1_u64 << 40),
        ("GB", 1 << 30),
        ("MB", 1 << 20),
        ("kB", 1 << 10),
    ];
    show(bytes, &units, "B")
}

fn show(number: u64, units: &[(&str, u64)], smallest: &str) -> String {
    match units
        .iter()
        .find(|(_, size)| number != 0 && number.is_multiple_of(*size))
    {
        Some((unit, size)) => format!("{}{unit}", number / size),
        None if number == 0 => "0".to_owned(),
        None => format!("{number}{smallest}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_durations_with_units() {
        assert_eq!(duration("250ms"), Ok(Duration::from_millis(250)));
        assert_eq!(duration("10s"), Ok(Duration::from_secs(10)));
        assert_eq!(duration(" 2 min "), Ok(Duration::from_secs(120)));
        assert_eq!(duration("0"), Ok(Duration::ZERO));
        assert_eq!(duration("30m"), Ok(Duration::from_secs(1800)));
        assert_eq!(duration("1h30m"), Ok(Duration::from_secs(5400)));
        assert_eq!(duration("7d"), Ok(Duration::from_secs(7 * 86_400)));
        assert_eq!(duration("1.5s"), Ok(Duration::from_millis(1500)));
        assert_eq!(duration("1us"), Ok(Duration::from_millis(1)));
        for bad in [
            "",
            "10",
            "s",
            "-1s",
            "1 month",
            "99999999999999999999s",
            "9999999999999999h",
        ] {
            assert!(duration(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn sizes_are_powers_of_1024() {
        assert_eq!(bytes("16MB"), Ok(16 << 20));
        assert_eq!(bytes("4GB"), Ok(4 << 30));
        assert_eq!(bytes("512kB"), Ok(512 << 10));
        for bad in ["", "16", "16mb", "MB", "99999999999TB"] {
            assert!(bytes(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn formatted_values_round_trip() {
        for ms in [0, 1, 250, 1000, 1500, 60_000, 90_000, 3_600_000] {
            let time = Duration::from_millis(ms);
            assert_eq!(duration(&show_duration(time)), Ok(time));
        }
        for size in [0, 1, 1000, 1024, 1 << 20, 3 << 30, (1 << 40) + 1024] {
            assert_eq!(bytes(&show_bytes(size)), Ok(size));
        }
        assert_eq!(show_duration(Duration::from_secs(90)), "90s");
        assert_eq!(show_bytes(1 << 20), "1MB");
    }
}
