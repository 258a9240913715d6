//! Parses and formats durations, sizes and booleans, such as `"250ms"`, `"16MB"` and `"on"`. As in
//! PostgreSQL, a kB is 1024 bytes.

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
    /// A duration that is refused for the reason in the second field.
    #[error("invalid duration `{0}`: {1}")]
    DurationBecause(String, &'static str),
    /// Not a size.
    #[error("invalid size `{0}` (expected a value such as \"512kB\", \"16MB\" or \"4GB\")")]
    Size(String),
}

/// Splits `"250 ms"` into the number and the unit.
pub(crate) fn split(text: &str) -> Option<(u64, &str)> {
    let text = text.trim();
    let end = text
        .find(|c: char| !c.is_ascii_digit())
        .unwrap_or(text.len());
    let (digits, unit) = text.split_at(end);
    Some((digits.parse().ok()?, unit.trim()))
}

/// Parses a boolean as PostgreSQL does: `true`, `on`, `yes`, `1`, their opposites, or an
/// unambiguous prefix, in any letter case.
pub fn boolean(text: &str) -> Option<bool> {
    let text = text.trim().to_ascii_lowercase();
    let abbreviates = |words: [&str; 4]| words.iter().any(|word| word.starts_with(&text));
    let is_true = abbreviates(["true", "on", "yes", "1"]);
    let is_false = abbreviates(["false", "off", "no", "0"]);
    (is_true != is_false).then_some(is_true)
}

const NO_UNIT: &str = "the number has no unit (add ms, s, min, h or d, as in \"10s\")";
const CALENDAR_UNIT: &str = "months and years have no fixed length (use days, as in \"30d\")";
const CAPITAL_M: &str = "M could mean minutes or months (write min, or use days)";
const COMMA: &str =
    "the comma could separate decimals or thousands (use a decimal point, or no separator)";
const POINT_IN_TIME: &str = "this is a point in time (give a length of time, without \"ago\")";
const NEGATIVE: &str = "it must not be negative";

/// Parses a duration such as `"250ms"`, `"10s"`, `"5 min"`, `"1h30m"`, `"1.5d"` or `"2 weeks"`,
/// rounded up to whole milliseconds. A day is 24 hours. Only `"0"` needs no unit: a retention of
/// `7` must not be taken for seven seconds.
///
/// # Errors
///
/// The text is invalid or ambiguous. The message names the cause or shows the expected format.
pub fn duration(text: &str) -> Result<Duration, InvalidQuantity> {
    let invalid = || InvalidQuantity::Duration(text.to_owned());
    let refused = |cause| InvalidQuantity::DurationBecause(text.to_owned(), cause);
    if split(text) == Some((0, "")) {
        return Ok(Duration::ZERO);
    }
    if let Some(cause) = ambiguity(text.trim()) {
        return Err(refused(cause));
    }
    let lower = text.to_ascii_lowercase();
    // PostgreSQL's verbose intervals begin with `@`.
    let words = lower.split_whitespace().filter_map(|word| match word {
        "@" | "and" => None,
        "a" | "an" => Some("1"),
        "mon" | "mons" => Some("months"),
        other => Some(other),
    });
    let lower = words.collect::<Vec<_>>().join(" ");
    // A `Span` has no fractions of days, and a smaller range than stored settings. So a single unit
    // is parsed without its number.
    let (number, unit) = split_unit(&lower);
    let (span, (numerator, denominator)) = match decimal(number) {
        Some(factor) => (format!("1{unit}").parse::<Span>(), factor),
        None => (lower.parse(), (1, 1)),
    };
    match span.map_err(|_| invalid())? {
        span if span.is_negative() && lower.ends_with("ago") => Err(refused(POINT_IN_TIME)),
        span if span.is_negative() => Err(refused(NEGATIVE)),
        span if span.get_years() != 0 || span.get_months() != 0 => Err(refused(CALENDAR_UNIT)),
        span => scaled(span, numerator, denominator).ok_or_else(invalid),
    }
}

/// Parses a [`duration`] where a whole number without a unit means seconds: in the flags of
/// `clusterctl`, and in Patroni's files and requests.
///
/// # Errors
///
/// See [`duration`].
pub fn duration_or_seconds(text: &str) -> Result<Duration, InvalidQuantity> {
    match text.trim().parse::<u64>() {
        Ok(seconds) => duration(&format!("{seconds}s")),
        Err(_) => duration(text),
    }
}

/// Why the text has more than one plausible meaning as a duration.
fn ambiguity(text: &str) -> Option<&'static str> {
    let is_digit = |c: char| c.is_ascii_digit();
    // `1,5h` has one meaning, and `clusterd-backup` 0.1.0 accepts it. `1,500ms` has two.
    let is_grouped = |rest: &str| rest.chars().take_while(|c| is_digit(*c)).count() == 3;
    let is_iso_8601 = text.trim_start_matches('+').starts_with(['P', 'p']);
    let mut units = text.split(|c: char| !c.is_ascii_alphabetic());
    if !text.contains(is_digit) {
        None
    } else if text.chars().all(|c| is_digit(c) || c == '.' || c == ',') {
        Some(NO_UNIT)
    } else if text.split(',').skip(1).any(is_grouped) {
        Some(COMMA)
    } else if !is_iso_8601 && units.any(|unit| unit == "M") {
        Some(CAPITAL_M)
    } else {
        None
    }
}

/// Whether PostgreSQL reads this as a duration: a real number and one of its units.
pub(crate) fn is_postgres_duration(text: &str) -> bool {
    let (number, unit) = split_unit(text);
    number.parse::<f64>().is_ok() && ["us", "ms", "s", "min", "h", "d"].contains(&unit)
}

/// Splits off the letters at the end.
fn split_unit(text: &str) -> (&str, &str) {
    let number = text.trim_end_matches(|c: char| c.is_ascii_alphabetic());
    (number.trim(), &text[number.len()..])
}

/// The numerator and the denominator of a number such as `1.5`.
fn decimal(text: &str) -> Option<(u128, u128)> {
    let (whole, fraction) = text.split_once('.').unwrap_or((text, ""));
    let denominator = 10_u128.checked_pow(fraction.len().try_into().ok()?)?;
    let digits = format!("{whole}{fraction}");
    let numerator = digits.parse().ok().filter(|_| !digits.starts_with('+'))?;
    Some((numerator, denominator))
}

fn scaled(span: Span, numerator: u128, denominator: u128) -> Option<Duration> {
    let exact = span.to_duration(SpanRelativeTo::days_are_24_hours()).ok()?;
    let product = numerator.checked_mul(exact.as_nanos().try_into().ok()?)?;
    let ms = product.div_ceil(denominator).div_ceil(1_000_000);
    Some(Duration::from_millis(ms.try_into().ok()?))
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
            "1e3ms",
            ".+5s",
            "1 month",
            "99999999999999999999s",
            "9999999999999999h",
        ] {
            assert!(duration(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn accepts_the_spellings_of_postgres_and_of_every_released_parser() {
        for (text, ms) in [
            ("5m", 300_000),
            ("5 MIN", 300_000),
            ("2H", 7_200_000),
            ("1.5d", 129_600_000),
            (".5s", 500),
            ("500us", 1),
            ("1.1d", 95_040_000),
            ("1 day 6 hours", 108_000_000),
            ("PT90M", 5_400_000),
            ("1,5h", 5_400_000),
            ("2 weeks", 1_209_600_000),
            ("1 day, 100 minutes", 92_400_000),
            ("01:30:00", 5_400_000),
            ("PT5M", 300_000),
            ("1 day 02:00:00", 93_600_000),
            ("@ 1 hour 30 mins", 5_400_000),
            ("an hour and 30\u{a0}minutes", 5_400_000),
            ("1.5 days", 129_600_000),
            ("0.5w", 302_400_000),
        ] {
            assert_eq!(duration(text), Ok(Duration::from_millis(ms)), "{text}");
            assert_eq!(duration_or_seconds(text), duration(text), "{text}");
        }
        assert_eq!(duration_or_seconds("30"), Ok(Duration::from_secs(30)));
    }

    #[test]
    fn a_refused_duration_names_the_cause() {
        for (text, cause) in [
            ("7", NO_UNIT),
            ("1,5", NO_UNIT),
            ("1,500ms", COMMA),
            ("1,500s", COMMA),
            ("1.5 months", CALENDAR_UNIT),
            ("1 month", CALENDAR_UNIT),
            ("1y", CALENDAR_UNIT),
            ("P1M", CALENDAR_UNIT),
            ("6M", CAPITAL_M),
            ("-1s", NEGATIVE),
            ("1 mon", CALENDAR_UNIT),
            ("2 hours ago", POINT_IN_TIME),
        ] {
            let expected = InvalidQuantity::DurationBecause(text.to_owned(), cause);
            assert_eq!(duration(text), Err(expected));
        }
    }

    #[test]
    fn booleans_have_any_letter_case() {
        for (texts, expected) in [
            (["TRUE", "On", " yes", "1", "t", "Y"], Some(true)),
            (["False", "OFF", "no", "0", "of", "N"], Some(false)),
            (["", "o", "2", "10", "none", "quorum"], None),
        ] {
            for text in texts {
                assert_eq!(boolean(text), expected, "{text}");
            }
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
