//! Parses a point in time as people, PostgreSQL, `date` and our own commands write it. It is not in
//! the core, because it needs the host's time zone database.

use std::collections::BTreeMap;

use cluster_core::base::units::{self, InvalidQuantity};
use jiff::civil::{Date, DateTime, Time};
use jiff::fmt::temporal::{DateTimeParser, Pieces};
use jiff::tz::{AmbiguousOffset, Offset, TimeZone};
use jiff::{Span, Timestamp, ToSpan as _, ZonedDateTime};

/// PostgreSQL's date styles, and those of `date` and `journalctl`. `{}` is one of [`CLOCKS`].
const FORMATS: [&str; 15] = [
    "%Y-%m-%d {}",
    "%Y/%m/%d {}",
    "%m/%d/%Y {}",
    "%d/%m/%Y {}",
    "%d.%m.%Y {}",
    "%a %b %d {} %Y",
    "%a %d %b {} %Y",
    "%a %d %b %Y {}",
    "%a, %d %b %Y {}",
    "%a %Y-%m-%d {}",
    "%d %b %Y {}",
    "%d %B %Y {}",
    "%b %d %Y {}",
    "%b %d, %Y {}",
    "%B %d, %Y {}",
];
const CLOCKS: [&str; 5] = ["%H:%M:%S%.f", "%H:%M", "%I:%M:%S %p", "%I:%M %p", "%I %p"];

/// What the start or the end of a period may be.
const PERIOD_FORMS: &str = "expected an age (30min, 12h, 7d), a UTC date (2026-11-21) or a time \
    (\"2026-11-21 22:00 UTC\")";

/// A time that is invalid or ambiguous.
#[derive(Debug, thiserror::Error)]
#[error("invalid time `{text}`: {reason}")]
pub struct InvalidTime {
    text: String,
    reason: String,
}

/// Why a text does not name exactly one point in time.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs)]
pub enum Reason {
    #[error(
        "expected a time with a time zone, such as \"2026-11-21 10:00:00+00\", \
         \"2026-11-21 11:00 Europe/Berlin\" or \"15 minutes ago\""
    )]
    Syntax,
    #[error(transparent)]
    OutOfRange(#[from] jiff::Error),
    #[error("it has no time zone; add one, such as UTC, +01:00 or Europe/Berlin")]
    NoZone(DateTime),
    #[error("it has no time of day and no time zone; add them, as in \"{0} 10:00 UTC\"")]
    OnlyDate(Date),
    #[error(transparent)]
    Duration(#[from] InvalidQuantity),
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

/// Parses `text`, using this host's clock for a relative time. A missing zone is never guessed.
pub fn parse(text: &str) -> Result<Timestamp, InvalidTime> {
    let (time, _) = parse_at(text, &ZonedDateTime::now())
        .map_err(|reason| invalid(text, reason.to_string()))?;
    Ok(time)
}

/// Parses the start of a listing's period into Unix milliseconds: a time, an age or a day in UTC.
pub fn period_start(text: &str) -> Result<u64, InvalidTime> {
    period_bound(text, Time::MIN, &ZonedDateTime::now())
        .map_err(|reason| invalid_bound(text, &reason))
}

/// Like [`period_start`], but a day stands for its end.
pub fn period_end(text: &str) -> Result<u64, InvalidTime> {
    period_bound(text, Time::MAX, &ZonedDateTime::now())
        .map_err(|reason| invalid_bound(text, &reason))
}

fn invalid_bound(text: &str, reason: &Reason) -> InvalidTime {
    let reason = match reason {
        Reason::Syntax => PERIOD_FORMS.to_owned(),
        _ => format!("{reason}; {PERIOD_FORMS}"),
    };
    invalid(text, reason)
}

fn invalid(text: &str, reason: String) -> InvalidTime {
    let text = text.to_owned();
    InvalidTime { text, reason }
}

fn period_bound(text: &str, time_of_day: Time, now: &ZonedDateTime) -> Result<u64, Reason> {
    let unix_ms = |time: Timestamp| u64::try_from(time.as_millisecond()).unwrap_or(0);
    let time = match (parse_at(text, now), units::duration(text)) {
        (_, Ok(age)) => {
            return Ok(unix_ms(now.timestamp()).saturating_sub(crate::clock::millis(age)));
        }
        (Ok((time, _)), _) => time,
        (Err(Reason::OnlyDate(date)), _) => {
            Offset::UTC.to_timestamp(date.to_datetime(time_of_day))?
        }
        (Err(Reason::NoZone(local)), _) => {
            // It could be in UTC, like our output, or in the host's zone. Often these are the same.
            let time = Offset::UTC.to_timestamp(local)?;
            if now.time_zone().to_offset(time) != Offset::UTC {
                return Err(Reason::NoZone(local));
            }
            time
        }
        (Err(Reason::Syntax), Err(cause @ InvalidQuantity::DurationBecause(..))) => {
            return Err(cause.into());
        }
        (Err(reason), _) => return Err(reason),
    };
    Ok(unix_ms(time))
}

/// Like [`parse`] at the time `now`. Also returns the offset in which the time was written.
pub fn parse_at(text: &str, now: &ZonedDateTime) -> Result<(Timestamp, Offset), Reason> {
    let words = text.split_whitespace();
    let mut words: Vec<&str> = words
        .filter(|word| !word.eq_ignore_ascii_case("at"))
        .collect();
    let text = words.join(" ");
    if let Ok(time) = text.parse::<Timestamp>() {
        let offset = Pieces::parse(text.as_str())?.to_numeric_offset();
        return Ok((time, offset.unwrap_or(Offset::UTC)));
    }
    if let Some(time) = relative(&text, now.timestamp())? {
        return Ok((time, Offset::UTC));
    }
    let today = Offset::UTC.to_datetime(now.timestamp()).date();
    let date = Date::strptime("%Y-%m-%d", &text).ok().filter(has_century);
    if let Some(date) = date.or_else(|| named_day(&text, today)) {
        return Err(Reason::OnlyDate(date));
    }
    if let Some(local) = local_time(&text, today)? {
        return Err(Reason::NoZone(local));
    }
    // `date` prints the zone before the year.
    if let [_, _, _, _, .., zone, year] = words.as_mut_slice()
        && year.bytes().all(|byte| byte.is_ascii_digit())
    {
        std::mem::swap(zone, year);
    }
    let zone = words.pop().ok_or(Reason::Syntax)?.to_owned();
    let text = words.join(" ");
    if let Ok(time) = text.parse::<Timestamp>() {
        return Err(Reason::OffsetAndZone { zone, time });
    }
    let near = local_time(&text, today)?.ok_or(Reason::Syntax)?;
    let rules = rules_of(&zone, near, now.time_zone())?;
    // Which day "today" is depends on the zone.
    let today = rules.to_datetime(now.timestamp()).date();
    let local = local_time(&text, today)?.ok_or(Reason::Syntax)?;
    match rules.to_ambiguous_timestamp(local).offset() {
        AmbiguousOffset::Unambiguous { offset } => Ok((offset.to_timestamp(local)?, offset)),
        AmbiguousOffset::Gap { .. } => Err(Reason::Skipped(zone)),
        AmbiguousOffset::Fold { before, after } => Err(Reason::Repeated {
            zone,
            before,
            after,
        }),
    }
}

/// Reads the forms that need no zone: `now`, `2 hours ago`, `in 2 hours` and `@UNIX_SECONDS`.
fn relative(text: &str, now: Timestamp) -> Result<Option<Timestamp>, Reason> {
    let lower = text.to_ascii_lowercase();
    let time = if lower == "now" {
        now
    } else if let Some(age) = lower.strip_suffix(" ago") {
        // Counted from a known day, months and years have a length.
        match lower.parse::<Span>() {
            Ok(span) => now
                .to_zoned_datetime(TimeZone::UTC)
                .checked_add(span)?
                .timestamp(),
            Err(_) => now.checked_sub(units::duration(&text[..age.len()])?)?,
        }
    } else if lower.starts_with("in ") {
        now.checked_add(units::duration(&text["in ".len()..])?)?
    } else if let Some(Ok(seconds)) = text.strip_prefix('@').map(str::parse::<i64>) {
        Timestamp::from_second(seconds)?
    } else {
        return Ok(None);
    };
    Ok(Some(time))
}

fn named_day(word: &str, today: Date) -> Option<Date> {
    match word.to_ascii_lowercase().as_str() {
        "yesterday" => today.yesterday().ok(),
        "today" => Some(today),
        "tomorrow" => today.tomorrow().ok(),
        _ => None,
    }
}

/// `%Y` would read the 26 of `11/21/26` as a year of the first century.
fn has_century(date: &Date) -> bool {
    date.year() >= 1000
}

/// The only reading of a date and time without a zone.
fn local_time(text: &str, today: Date) -> Result<Option<DateTime>, Reason> {
    let dated = text
        .split_once(' ')
        .and_then(|(day, clock)| Some(format!("{} {clock}", named_day(day, today)?)));
    let text = dated.as_deref().unwrap_or(text);
    let others = FORMATS
        .iter()
        .flat_map(|format| CLOCKS.map(|clock| format.replace("{}", clock)))
        .filter_map(|format| DateTime::strptime(format, text).ok())
        .filter(|time| has_century(&time.date()));
    let mut times: Vec<DateTime> = text.parse::<DateTime>().into_iter().chain(others).collect();
    times.dedup();
    match times[..] {
        [] => Ok(None),
        [only] => Ok(Some(only)),
        [first, second, ..] => Err(Reason::AmbiguousDate(first.date(), second.date())),
    }
}

fn rules_of(zone: &str, near: DateTime, host: &TimeZone) -> Result<TimeZone, Reason> {
    let upper = zone.to_uppercase();
    if matches!(upper.as_str(), "UTC" | "GMT" | "Z") {
        return Ok(TimeZone::UTC);
    }
    if ["UTC+", "UTC-", "GMT+", "GMT-"]
        .iter()
        .any(|prefix| upper.starts_with(prefix))
    {
        return Err(Reason::AmbiguousSign(zone.to_owned()));
    }
    if zone.bytes().all(|byte| byte.is_ascii_alphabetic())
        && let Some(offset) = abbreviation(&upper, near, host)?
    {
        return Ok(TimeZone::fixed(offset));
    }
    let rules = DateTimeParser::new().parse_time_zone(zone);
    rules.map_err(|_| Reason::UnknownZone(zone.to_owned()))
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
            .map(|(time, _)| time.to_string())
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
            "2026-11-21 10:00:00.000000+00:00",
            "2026-11-21T10:00:00,000000000+00:00",
            "2026-11-21 9:00 -01",
            "Sat Nov 21 10:00:00 AM UTC 2026",
            "Sat 21 Nov 2026 07:00:00 PM JST",
            "21 November 2026 at 10:00 UTC",
            "today 10am UTC",
            "today 00:00 +14:00",
            "yesterday 23:50 +13:50",
            "@1795255200",
        ] {
            assert_eq!(parse(text).as_deref(), Ok("2026-11-21T10:00:00Z"), "{text}");
        }
    }

    #[test]
    fn a_period_is_given_by_days_times_or_ages() {
        use jiff::civil::Time;
        const DAY: u64 = 86_400_000;
        let now: jiff::ZonedDateTime = "1970-01-06T00:00:00+00[UTC]".parse().unwrap();
        for (text, start, length) in [
            ("1970-01-03", 2 * DAY, DAY - 1),
            ("Yesterday", 4 * DAY, DAY - 1),
            ("1970-01-02 01:00:00+01", DAY, 0),
            ("1970-01-02 00:00", DAY, 0),
            ("2d", 3 * DAY, 0),
            ("4.5 days ago", DAY / 2, 0),
            ("in 1 day", 6 * DAY, 0),
        ] {
            let bounds = [Time::MIN, Time::MAX].map(|at| super::period_bound(text, at, &now).ok());
            assert_eq!(bounds, [Some(start), Some(start + length)], "{text}");
        }
        let berlin = now.in_tz("Europe/Berlin").unwrap();
        for text in ["", "soon", "7", "2026-02-30", "2026-10-01 12:00"] {
            assert!(
                super::period_bound(text, Time::MIN, &berlin).is_err(),
                "{text}"
            );
        }
    }

    #[test]
    fn a_bad_bound_of_a_period_is_refused_with_the_accepted_forms() {
        for text in ["5", "soon", "2026-02-30", "21.11.2026", "2026-11-21 25:00"] {
            for bound in [super::period_start, super::period_end] {
                let error = bound(text).unwrap_err().to_string();
                assert!(error.ends_with(super::PERIOD_FORMS), "{text}: {error}");
            }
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
            ("11/21/26 10:00:00 UTC", "expected a time"),
            ("10:00 UTC", "expected a time"),
            ("2h", "expected a time"),
            ("yesterday", "no time of day"),
            ("2026-11-21", "no time of day"),
            ("yesterday 10:00", "no time zone"),
            ("in 6M", "minutes or months"),
        ] {
            let error = parse(text).unwrap_err();
            assert!(error.contains(reason), "{text}: {error}");
        }
    }
}
