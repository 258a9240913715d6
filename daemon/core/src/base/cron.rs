//! Five-field cron schedules.
//!
//! The `croner` crate defines the syntax: crontab(5) plus `L`, `W` and `#`. Schedules are evaluated
//! in UTC, so no hour is skipped or repeated. The caller passes in the current time.

use croner::Cron;
use croner::parser::{CronParser, Seconds, Year};
use jiff::Timestamp;
use jiff::civil::DateTime;
use jiff::tz::TimeZone;

/// A valid cron expression that matches at least one time. Fields are separated by single spaces.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CronText(String);

/// A cron expression that is malformed or never matches.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "invalid schedule `{text}`: {reason} (expected minute, hour, day of month, month and \
     day of week, or a form such as `daily 02:00`)"
)]
pub struct InvalidCron {
    text: String,
    reason: String,
}

impl CronText {
    /// Parses five fields separated by single spaces.
    ///
    /// # Errors
    ///
    /// The expression is malformed or never matches, such as February 30.
    pub(crate) fn read(text: &str) -> Result<CronText, InvalidCron> {
        let cron = parse(text)?;
        check_stored_syntax(text)?;
        let first = DateTime::constant(1970, 1, 1, 0, 0, 0, 0);
        match cron.find_next_occurrence(&first, true) {
            Ok(_) => Ok(CronText(text.to_owned())),
            Err(_) => Err(invalid_schedule(text, "it never matches")),
        }
    }

    /// The expression as text.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// The latest occurrence at or before `now`.
    pub(crate) fn latest(&self, now: u64) -> Option<u64> {
        let from = civil(now)?;
        let found = parse(&self.0).ok()?.find_previous_occurrence(&from, true);
        unix_ms(found.ok()?)
    }

    /// The first occurrence after `now`.
    pub(crate) fn next(&self, now: u64) -> Option<u64> {
        let from = civil(now)?;
        let found = parse(&self.0).ok()?.find_next_occurrence(&from, false);
        unix_ms(found.ok()?)
    }
}

fn parse(text: &str) -> Result<Cron, InvalidCron> {
    let parser = CronParser::builder()
        .seconds(Seconds::Disallowed)
        .year(Year::Disallowed)
        .build();
    parser
        .parse(text)
        .map_err(|error| invalid_schedule(text, &error.to_string()))
}

/// Refuses what the library accepts beyond the stored format, which every member must decode.
fn check_stored_syntax(text: &str) -> Result<(), InvalidCron> {
    for field in text.to_uppercase().split(' ') {
        for entry in field.trim_start_matches('+').split(',') {
            if field.contains(',') && matches!(entry, "*" | "?") {
                return Err(invalid_schedule(text, "a list cannot contain `*`"));
            }
            let ends_with = |end| entry.ends_with(end);
            if entry.contains(['-', '/']) && ends_with("L") && !ends_with("#L") && !ends_with("JUL")
            {
                return Err(invalid_schedule(text, "write `#L` after a range"));
            }
        }
    }
    Ok(())
}

fn invalid_schedule(text: &str, reason: &str) -> InvalidCron {
    InvalidCron {
        text: text.to_owned(),
        reason: reason.to_owned(),
    }
}

/// Truncates to the second, so that occurrences fall on whole seconds.
fn civil(unix_ms: u64) -> Option<DateTime> {
    let at = Timestamp::from_second(i64::try_from(unix_ms / 1000).ok()?).ok()?;
    Some(TimeZone::UTC.to_datetime(at))
}

fn unix_ms(at: DateTime) -> Option<u64> {
    let at = TimeZone::UTC.to_timestamp(at).ok()?;
    u64::try_from(at.as_millisecond()).ok()
}
