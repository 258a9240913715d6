//! Formats a point in time, and parses one as people, PostgreSQL and our own commands write it.

use std::collections::BTreeMap;

use jiff::civil::{Date, DateTime};
use jiff::fmt::temporal::DateTimeParser;
use jiff::tz::{AmbiguousOffset, Offset, TimeZone};
use jiff::{Span, Timestamp, ToSpan as _, Zoned};

/// PostgreSQL's other date styles, and those of `date` and `journalctl`.
const FORMATS: [&str; 7] = [
    "%m/%d/%Y %H:%M:%S%.f",
    "%d/%m/%Y %H:%M:%S%.f",
    "%d.%m.%Y %H:%M:%S%.f",
    "%a %b %d %H:%M:%S%.f %Y",
    "%a %d %b %H:%M:%S%.f %Y",
    "%a, %d %b %Y %H:%M:%S",
    "%a %Y-%m-%d %H:%M:%S%.f",
];

/// A time that is invalid or ambiguous.
#[derive(Debug, thiserror::Error)]
#[error("invalid time `{text}`: {reason}")]
pub struct InvalidTime {
    text: String,
    reason: Reason,
}

#[derive(Debug, thiserror::Error)]
enum Reason {
    #[error(
        "expected a time with a time zone, such as \"2026-11-21 10:00:00+00\", \
         \"2026-11-21 11:00 Europe/Berlin\" or \"15 minutes ago\""
    )]
    Syntax,
    #[error(transparent)]
    OutOfRange(#[from] jiff::Error),
    #[error("it has no time zone; add one, such as UTC, +01:00 or Europe/Berlin")]
    NoZone,
    #[error("it has both an offset and a time zone; without `{zone}` it is {time}")]
    OffsetAndZone { zone: String, time: Timestamp },
    #[error("the date is ambiguous; write {0} or {1}")]
    AmbiguousDate(Date, Date),
    #[error(
        "`{0}` is ambiguous, because PostgreSQL and ISO 8601 give it opposite signs; \
         write only the offset, such as +02:00 for east of Greenwich"
    )]
    AmbiguousSign(String),
    #[error("{name} is ambiguous ({}); write the offset or a zone name", meanings.join(", "))]
    AmbiguousAbbreviation { name: String, meanings: Vec<String> },
    #[error("unknown time zone `{0}`")]
    UnknownZone(String),
    #[error("it does not exist in {0}, because the clocks went forward")]
    Skipped(String),
    #[error("it occurs twice in {zone}, because the clocks went back; write {before} or {after}")]
    Repeated {
        zone: String,
        before: Offset,
        after: Offset,
    },
}

/// Parses `text`, using this host's clock for a relative time.
pub fn parse(text: &str) -> Result<Timestamp, InvalidTime> {
    parse_at(text, &Zoned::now()).map_err(|reason| InvalidTime {
        text: text.to_owned(),
        reason,
    })
}

/// Formats Unix milliseconds as an RFC 3339 timestamp.
pub fn format_time(unix_ms: i64) -> String {
    Timestamp::from_millisecond(unix_ms).map_or_else(|_| unix_ms.to_string(), |at| at.to_string())
}

fn parse_at(text: &str, now: &Zoned) -> Result<Timestamp, Reason> {
    let mut words: Vec<&str> = text.split_whitespace().collect();
    let text = words.join(" ");
    if let Ok(time) = text.parse() {
        return Ok(time);
    }
    let lower = text.to_lowercase();
    if lower == "now" {
        return Ok(now.timestamp());
    }
    if lower.ends_with(" ago") {
        let span: Span = lower.parse().map_err(|_| Reason::Syntax)?;
        let time = now.with_time_zone(TimeZone::UTC).checked_add(span);
        return Ok(time?.timestamp());
    }
    if !local_times(&text).is_empty() {
        return Err(Reason::NoZone);
    }
    // `date` prints the zone before the year.
    if words.len() == 6 && words[5].bytes().all(|byte| byte.is_ascii_digit()) {
        words.swap(4, 5);
    }
    let zone = words.pop().ok_or(Reason::Syntax)?;
    let text = words.join(" ");
    if let Ok(time) = text.parse::<Timestamp>() {
        let zone = zone.to_owned();
        return Err(Reason::OffsetAndZone { zone, time });
    }
    match local_times(&text)[..] {
        [] => Err(Reason::Syntax),
        [local] => Ok(offset_of(zone, local, now.time_zone())?.to_timestamp(local)?),
        [first, second, ..] => Err(Reason::AmbiguousDate(first.date(), second.date())),
    }
}

/// Every reading of a date and time without a zone.
fn local_times(text: &str) -> Vec<DateTime> {
    let others = FORMATS
        .iter()
        .filter_map(|format| DateTime::strptime(format, text).ok());
    let mut times: Vec<DateTime> = text.parse().into_iter().chain(others).collect();
    times.dedup();
    times
}

fn offset_of(zone: &str, local: DateTime, host: &TimeZone) -> Result<Offset, Reason> {
    let upper = zone.to_uppercase();
    if matches!(upper.as_str(), "UTC" | "GMT" | "Z") {
        return Ok(Offset::UTC);
    }
    if ["UTC+", "UTC-", "GMT+", "GMT-"]
        .iter()
        .any(|prefix| upper.starts_with(prefix))
    {
        return Err(Reason::AmbiguousSign(zone.to_owned()));
    }
    if zone.bytes().all(|byte| byte.is_ascii_alphabetic())
        && let Some(offset) = abbreviation(&upper, local, host)?
    {
        return Ok(offset);
    }
    let rules = DateTimeParser::new().parse_time_zone(zone);
    let rules = rules.map_err(|_| Reason::UnknownZone(zone.to_owned()))?;
    match rules.to_ambiguous_timestamp(local).offset() {
        AmbiguousOffset::Unambiguous { offset } => Ok(offset),
        AmbiguousOffset::Gap { .. } => Err(Reason::Skipped(zone.to_owned())),
        AmbiguousOffset::Fold { before, after } => Err(Reason::Repeated {
            zone: zone.to_owned(),
            before,
            after,
        }),
    }
}

/// What an abbreviation means in the host's zone, or else in every zone that uses it that year.
fn abbreviation(name: &str, local: DateTime, host: &TimeZone) -> Result<Option<Offset>, Reason> {
    let meaning = |zone: &TimeZone| {
        [0, -4, 4].into_iter().find_map(|months: i32| {
            let time = Offset::UTC.to_timestamp(local.saturating_add(months.months()));
            let info = zone.to_offset_info(time.ok()?);
            info.abbreviation()
                .eq_ignore_ascii_case(name)
                .then(|| info.offset())
        })
    };
    if let Some(offset) = meaning(host) {
        return Ok(Some(offset));
    }
    let mut meanings = BTreeMap::new();
    for zone in jiff::tz::db().available() {
        if let Some(offset) = TimeZone::get(zone.as_str()).ok().as_ref().and_then(meaning) {
            meanings
                .entry(offset)
                .or_insert_with(|| format!("{offset} in {zone}"));
        }
    }
    if meanings.len() > 1 {
        return Err(Reason::AmbiguousAbbreviation {
            name: name.to_owned(),
            meanings: meanings.into_values().collect(),
        });
    }
    Ok(meanings.into_keys().next())
}

#[cfg(test)]
mod tests {
    fn parse(text: &str) -> Result<String, String> {
        let now = "2026-11-21T02:15:00-08[America/Los_Angeles]"
            .parse()
            .unwrap();
        super::parse_at(text, &now)
            .map(|time| time.to_string())
            .map_err(|reason| reason.to_string())
    }

    #[test]
    fn common_spellings_give_the_same_instant() {
        for text in [
            "2026-11-21 10:00:00 UTC",
            " 2026-11-21  10:00:00.000 utc\n",
            "2026-11-21T10:00:00Z",
            "20261121T100000Z",
            "2026-11-21 15:30:00+05:30",
            "2026-11-21 11:00:00 +0100",
            "2026-11-21 07:00:00 -03",
            "2026-11-21 11:00 Europe/Berlin",
            "2026-11-21 11:00:00 CET",
            "2026-11-21 12:00:00 CEST",
            "2026-11-21 02:00:00 PST",
            "11/21/2026 05:00:00.00 EST",
            "21/11/2026 10:00:00 GMT",
            "21.11.2026 11:00:00 CET",
            "Sat Nov 21 10:00:00 2026 UTC",
            "Sat Nov 21 10:00:00 UTC 2026",
            "Sat, 21 Nov 2026 10:00:00 +0000",
            "Sat 2026-11-21 19:00:00 JST",
            "15 minutes ago",
            "14 min 60 s ago",
        ] {
            assert_eq!(parse(text).as_deref(), Ok("2026-11-21T10:00:00Z"), "{text}");
        }
    }

    #[test]
    fn an_ambiguous_time_is_refused_with_the_reason() {
        for (text, reason) in [
            ("2026-11-21 10:00:00", "no time zone"),
            ("2026-11-21 10:00:00 IST", "IST is ambiguous"),
            ("2026-11-21 10:00:00 UTC+2", "opposite signs"),
            ("2026-11-21 10:00:00+02 UTC", "both an offset"),
            ("2026-10-25 02:30 Europe/Berlin", "write +02 or +01"),
            ("2026-03-29 02:30 Europe/Berlin", "does not exist"),
            ("03/04/2026 10:00:00 UTC", "2026-03-04 or 2026-04-03"),
            ("2026-11-21 10:00 Mars/Olympus", "unknown time zone"),
            ("", "expected a time"),
        ] {
            let error = parse(text).unwrap_err();
            assert!(error.contains(reason), "{text}: {error}");
        }
    }
}
