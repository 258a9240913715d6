//! Arguments of `dr report`.

use std::path::PathBuf;

use clap::Args;
use cluster_host::clock::now_unix_ms;
use jiff::Timestamp;
use jiff::civil::Date;
use jiff::tz::TimeZone;

const DAY_MS: u64 = 86_400_000;

/// Arguments of `dr report`.
#[derive(Clone, Debug, Args)]
pub struct DrReport {
    /// Write the HTML report to this file. Without --html, --json and --output, both reports are
    /// written to the current directory
    #[arg(long, value_name = "FILE")]
    pub html: Option<PathBuf>,
    /// Write the JSON report to this file
    #[arg(long, value_name = "FILE")]
    pub json: Option<PathBuf>,
    /// Start of the period: a UTC date (2026-10-01), a time (2026-10-01T12:00:00Z) or an age (90d)
    #[arg(long, value_name = "TIME", value_parser = parse_start)]
    pub since: Option<u64>,
    /// End of the period, in the same forms. A date includes that day
    #[arg(long, value_name = "TIME", value_parser = parse_end)]
    pub until: Option<u64>,
}

/// A text that is not a date, a time or an age.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("expected a date (2026-10-01), a time with a zone (2026-10-01T12:00:00Z) or an age (90d)")]
struct InvalidTime;

fn parse_start(text: &str) -> Result<u64, InvalidTime> {
    parse(text, 0, now_unix_ms()).ok_or(InvalidTime)
}

fn parse_end(text: &str) -> Result<u64, InvalidTime> {
    parse(text, DAY_MS - 1, now_unix_ms()).ok_or(InvalidTime)
}

/// Returns Unix milliseconds. A date stands for the time `into_day_ms` after its midnight in UTC.
fn parse(text: &str, into_day_ms: u64, now_unix_ms: u64) -> Option<u64> {
    let unix_ms = |time: Timestamp| u64::try_from(time.as_millisecond()).ok();
    if let Ok(time) = text.parse::<Timestamp>() {
        return unix_ms(time);
    }
    if let Ok(date) = Date::strptime("%Y-%m-%d", text) {
        let midnight = date.to_zoned(TimeZone::UTC).ok()?.timestamp();
        return Some(unix_ms(midnight)? + into_day_ms);
    }
    let age = cluster_core::model::units::duration(text).ok()?;
    Some(now_unix_ms.saturating_sub(u64::try_from(age.as_millis()).ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_period_is_given_by_dates_times_or_ages() {
        assert_eq!(parse_start("1970-01-03"), Ok(2 * DAY_MS));
        assert_eq!(parse_end("1970-01-03"), Ok(3 * DAY_MS - 1));
        assert_eq!(parse_end("1970-01-01T02:00:00+01:00"), Ok(3_600_000));
        assert_eq!(parse("2d", 0, 5 * DAY_MS), Some(3 * DAY_MS));
        for text in ["", "soon", "2026-02-30", "2026-10-01 12:00", "1969-12-31"] {
            assert_eq!(parse_start(text), Err(InvalidTime), "{text}");
        }
    }
}
