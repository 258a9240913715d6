//! Recurring schedules in UTC.
//!
//! Occurrences depend only on the schedule's text, so every leader computes the same ones. The
//! caller passes in the current time.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::cron::{CronText, InvalidCron};
use super::units;
use crate::legacy::schedules;

const MINUTE: u64 = 60_000;
const DAY: u64 = 24 * 60 * MINUTE;
const WEEK: u64 = 7 * DAY;
/// Day names, starting on Thursday like the Unix epoch.
const DAYS: [&str; 7] = [
    "thursday",
    "friday",
    "saturday",
    "sunday",
    "monday",
    "tuesday",
    "wednesday",
];

/// The accepted syntax, for error messages.
const FORMS: &str = "expected off, `every 6h` (1min to 168h), `daily 02:00`, `weekly sun 02:00` or five cron \
 fields such as `30 2 * * mon-fri`; times are in UTC";

/// A recurring schedule. All times are Unix milliseconds.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub enum Recurrence {
    /// Never.
    #[default]
    Off,
    /// At every multiple of a period since the Unix epoch: `every 6h` is 00:00, 06:00, 12:00 and
    /// 18:00 UTC.
    Every {
        /// The period.
        period_ms: u64,
    },
    /// Each day at this minute.
    Daily {
        /// Minutes since midnight.
        minute: u64,
    },
    /// Each week on this day at this minute.
    Weekly {
        /// Days after Thursday.
        day: u64,
        /// Minutes since midnight.
        minute: u64,
    },
    /// A cron expression: minute, hour, day of month, month, day of week.
    Cron(CronText),
}

impl Recurrence {
    /// Whether the schedule is disabled.
    pub fn is_off(&self) -> bool {
        *self == Recurrence::Off
    }

    /// The latest occurrence at or before `now`, if any.
    pub fn latest(&self, now: u64) -> Option<u64> {
        if let Recurrence::Cron(text) = self {
            return text.latest(now);
        }
        let (period, offset) = self.period_and_offset()?;
        let since = now.checked_sub(offset)?;
        Some(since / period * period + offset)
    }

    /// The first occurrence after `now`.
    pub fn next(&self, now: u64) -> Option<u64> {
        if let Recurrence::Cron(text) = self {
            return text.next(now);
        }
        let (period, offset) = self.period_and_offset()?;
        match self.latest(now) {
            Some(latest) => latest.checked_add(period),
            None => Some(offset),
        }
    }

    /// The longest wait between two occurrences, or `None` if the schedule is off.
    pub(crate) fn longest_gap_ms(&self) -> Option<u64> {
        // Enough to reach the night in a schedule that runs every five minutes by day.
        const SAMPLE: usize = 300;
        let times = std::iter::successors(self.next(0), |last| self.next(*last));
        let times: Vec<u64> = times.take(SAMPLE).collect();
        times
            .windows(2)
            .map(|pair| pair[1].saturating_sub(pair[0]))
            .max()
    }

    /// The period and the first occurrence, if the schedule has a fixed period.
    fn period_and_offset(&self) -> Option<(u64, u64)> {
        match self {
            Recurrence::Off | Recurrence::Cron(_) => None,
            Recurrence::Every { period_ms } => Some((*period_ms, 0)),
            Recurrence::Daily { minute } => Some((DAY, minute * MINUTE)),
            Recurrence::Weekly { day, minute } => Some((WEEK, day * DAY + minute * MINUTE)),
        }
    }
}

/// Parses `02:00`, `2:00:00`, `2am` or `2:30 pm` into minutes since midnight.
fn time_of_day(words: &[&str]) -> Option<u64> {
    let text = match words {
        ["midnight"] => return Some(0),
        ["noon"] => return Some(12 * 60),
        [_] | [_, "am" | "pm"] => words.concat(),
        _ => return None,
    };
    let clock = text.trim_end_matches(|c: char| c.is_ascii_alphabetic());
    let half = &text[clock.len()..];
    let parts: Vec<&str> = clock.split(':').collect();
    let (hour, minute) = match parts[..] {
        [hour] if !half.is_empty() => (hour, "00"),
        [hour, minute] | [hour, minute, "00"] => (hour, minute),
        _ => return None,
    };
    if clock.contains('+') || hour.len() > 2 || minute.len() != 2 {
        return None;
    }
    let (hour, minute): (u64, u64) = (hour.parse().ok()?, minute.parse().ok()?);
    let hour = match (half, hour) {
        ("", 0..24) => hour,
        ("am", 1..=12) => hour % 12,
        ("pm", 1..=12) => hour % 12 + 12,
        _ => return None,
    };
    (minute < 60).then_some(hour * 60 + minute)
}

/// Parses `sun`, `sunday` or `sundays` into days after Thursday.
fn weekday(word: &str) -> Option<u64> {
    let word = word.trim_suffix('s');
    let found = (0..)
        .zip(DAYS)
        .find(|(_, name)| word.len() >= 3 && name.starts_with(word));
    found.map(|(day, _)| day)
}

/// Parses a schedule in words. Each is stored in a form that every release reads.
fn in_words(text: &str) -> Option<Recurrence> {
    let lower = text.to_ascii_lowercase();
    let words = lower
        .split_whitespace()
        .map(|word| word.trim_end_matches(','));
    let words: Vec<&str> = words.filter(|word| !matches!(*word, "at" | "on")).collect();
    let cron = |fields: &str| CronText::read(fields).ok().map(Recurrence::Cron);
    match words.as_slice() {
        ["off" | "never" | "none" | "false"] => Some(Recurrence::Off),
        ["every", "minute"] => Some(Recurrence::Every { period_ms: MINUTE }),
        ["hourly" | "@hourly"] | ["every", "hour"] => Some(Recurrence::Every {
            period_ms: 60 * MINUTE,
        }),
        // As in crontab(5).
        ["@daily" | "@midnight"] => Some(Recurrence::Daily { minute: 0 }),
        ["@weekly"] => in_words("sunday midnight"),
        ["@monthly"] => cron("0 0 1 * *"),
        ["daily" | "nightly", time @ ..] | ["every", "day" | "night", time @ ..] => {
            time_of_day(time).map(|minute| Recurrence::Daily { minute })
        }
        ["weekdays", time @ ..] | ["every", "weekday", time @ ..] => {
            let minute = time_of_day(time)?;
            cron(&format!("{} {} * * mon-fri", minute % 60, minute / 60))
        }
        ["every", "week", day, time @ ..]
        | ["weekly" | "every", day, time @ ..]
        | [day, time @ ..] => Some(Recurrence::Weekly {
            day: weekday(day)?,
            minute: time_of_day(time)?,
        }),
        [] => None,
    }
}

/// Text that is not a schedule.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidSchedule {
    /// It has none of the accepted forms.
    #[error("invalid schedule `{0}` ({FORMS})")]
    Form(String),
    /// The period after `every` is not a duration.
    #[error(transparent)]
    Period(#[from] units::InvalidQuantity),
    /// It has five fields but is not a valid cron expression.
    #[error(transparent)]
    Cron(#[from] InvalidCron),
}

impl FromStr for Recurrence {
    type Err = InvalidSchedule;

    fn from_str(text: &str) -> Result<Recurrence, InvalidSchedule> {
        let mut words: Vec<&str> = text.split_whitespace().collect();
        words.pop_if(|zone| matches!(zone.to_ascii_lowercase().as_str(), "utc" | "(utc)" | "gmt"));
        if let Some(schedule) = in_words(&words.join(" ")) {
            return Ok(schedule);
        }
        let found = match words.as_slice() {
            [every, length @ ..] if every.eq_ignore_ascii_case("every") => {
                let period = units::duration(&length.join(" ")).map_err(|error| match error {
                    units::InvalidQuantity::DurationBecause(..) => InvalidSchedule::Period(error),
                    units::InvalidQuantity::Duration(_) | units::InvalidQuantity::Size(_) => {
                        InvalidSchedule::Form(text.to_owned())
                    }
                })?;
                let period_ms = u64::try_from(period.as_millis()).unwrap_or(u64::MAX);
                (MINUTE..=WEEK)
                    .contains(&period_ms)
                    .then_some(Recurrence::Every { period_ms })
            }
            [_, _, _, _, _] => Some(Recurrence::Cron(CronText::read(&words.join(" "))?)),
            _ => None,
        };
        found.ok_or_else(|| InvalidSchedule::Form(text.to_owned()))
    }
}

impl fmt::Display for Recurrence {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let time = |minute: u64| format!("{:02}:{:02}", minute / 60, minute % 60);
        match self {
            Recurrence::Off => f.write_str("off"),
            Recurrence::Every { period_ms } => {
                let period = Duration::from_millis(*period_ms);
                write!(f, "every {}", units::show_duration(period))
            }
            Recurrence::Daily { minute } => write!(f, "daily {}", time(*minute)),
            Recurrence::Weekly { day, minute } => {
                let named = (0..).zip(DAYS).find(|(number, _)| number == day);
                let name = named.map_or("?", |(_, name)| &name[..3]);
                write!(f, "weekly {name} {}", time(*minute))
            }
            Recurrence::Cron(text) => f.write_str(text.as_str()),
        }
    }
}

impl TryFrom<String> for Recurrence {
    type Error = InvalidSchedule;

    fn try_from(text: String) -> Result<Recurrence, InvalidSchedule> {
        let migrated = |error| schedules::cron(&text).parse().map_err(|_| error);
        text.parse().or_else(migrated)
    }
}

impl From<Recurrence> for String {
    fn from(schedule: Recurrence) -> String {
        schedule.to_string()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> Recurrence {
        text.parse().expect("valid schedule")
    }

    /// 2026-11-23 06:00:00 UTC, a Monday.
    const MONDAY: u64 = 1_795_413_600_000;
    const HOUR: u64 = 60 * MINUTE;

    #[test]
    fn a_stored_schedule_keeps_its_times_although_its_form_is_now_refused() {
        for (stored, meaning) in [
            ("0 2 * * mon,", "0 2 * * 1"),
            ("0,,30 2 * jul *", "0,30 2 * 7 *"),
            ("0 2 * * jan", "0 2 * * 1"),
            ("0 2 * * sat-sun,L", "0 2 * * 6-7"),
            ("0 2 * * 5#2L", "0 2 * * 5#L"),
            ("0 2 15W5 * *", "0 2 15W * *"),
            ("0 2 3 * L", "0 2 3 * *"),
        ] {
            let migrated = Recurrence::try_from(stored.to_owned());
            assert_eq!(migrated, Ok(read(meaning)), "{stored}");
            assert!(stored.parse::<Recurrence>().is_err(), "{stored}");
        }
    }

    #[test]
    fn a_schedule_that_release_0_4_0_cannot_decode_is_refused() {
        for text in ["*,5 2 * * *", "0 2 1,? * *", "0 2 * * mon-friL"] {
            assert!(text.parse::<Recurrence>().is_err(), "{text}");
        }
        for text in ["*/9,5 2 * * *", "0 2 * jan-jul *", "0 2 * * mon-fri#L"] {
            assert_eq!(read(text).to_string(), text);
        }
    }

    #[test]
    fn latest_is_at_or_before_now_and_next_is_after() {
        for (text, latest, next) in [
            ("every 4h", MONDAY - 2 * HOUR, MONDAY + 2 * HOUR),
            ("every 6h", MONDAY, MONDAY + 6 * HOUR),
            ("daily 02:30", MONDAY - 7 * HOUR / 2, MONDAY + 41 * HOUR / 2),
            ("daily 06:00", MONDAY, MONDAY + DAY),
            ("daily 06:01", MONDAY + MINUTE - DAY, MONDAY + MINUTE),
            ("weekly mon 06:00", MONDAY, MONDAY + WEEK),
            ("weekly sun 06:00", MONDAY - DAY, MONDAY + 6 * DAY),
            ("weekly tue 06:00", MONDAY - 6 * DAY, MONDAY + DAY),
            ("0 6 * * *", MONDAY, MONDAY + DAY),
            ("*/15 * * * *", MONDAY, MONDAY + 15 * MINUTE),
            (
                "30 2 * * mon-fri",
                MONDAY - 7 * HOUR / 2,
                MONDAY + 41 * HOUR / 2,
            ),
            ("1 6 * * 1", MONDAY + MINUTE - WEEK, MONDAY + MINUTE),
            // The first of the month or a Sunday, as in crontab(5).
            ("0 6 1 * sun", MONDAY - DAY, MONDAY + 6 * DAY),
            ("0 6 1 12 *", MONDAY - 357 * DAY, MONDAY + 8 * DAY),
        ] {
            let schedule = read(text);
            assert_eq!(schedule.latest(MONDAY), Some(latest), "{text}");
            assert_eq!(schedule.next(MONDAY), Some(next), "{text}");
        }
        assert_eq!(Recurrence::Off.latest(MONDAY), None);
        assert_eq!(Recurrence::Off.next(MONDAY), None);
    }

    #[test]
    fn has_no_latest_before_the_first_occurrence() {
        let schedule = read("daily 02:00");
        assert_eq!(schedule.latest(HOUR), None);
        assert_eq!(schedule.next(HOUR), Some(2 * HOUR));
    }

    #[test]
    fn schedule_round_trips_and_errors_list_valid_forms() {
        for text in [
            "off",
            "every 90min",
            "every 168h",
            "daily 23:59",
            "weekly wed 00:00",
            "5,35 0-6/2 1 jan,jul *",
        ] {
            assert_eq!(read(text).to_string(), text);
        }
        assert_eq!(read(" daily  02:00 ").to_string(), "daily 02:00");
        for bad in [
            "",
            "on",
            "daily",
            "daily 24:00",
            "daily 2",
            "daily 13pm",
            "daily 1 2:00",
            "daily 02:00:30",
            "daily 02:60",
            "daily +2:00",
            "every 59s",
            "every 169h",
            "every 0",
            "weekly 02:00",
            "weekly someday 02:00",
            "daily 02:00 CET",
            "* * * *",
            "* * * * * *",
            "@reboot",
            "60 * * * *",
            "* 24 * * *",
            "0 0 30 2 *",
            "a b c d e",
            "-1 * * * *",
        ] {
            let error = bad.parse::<Recurrence>().expect_err(bad).to_string();
            assert!(error.contains("daily 02:00"), "{bad}: {error}");
        }
        assert!("every soon".parse::<Recurrence>().is_err());
        let error = "61 * * * *"
            .parse::<Recurrence>()
            .expect_err("invalid minute")
            .to_string();
        assert!(error.contains("61"), "{error}");
    }

    #[test]
    fn ordinary_spellings_are_stored_in_the_released_form() {
        for (text, stored) in [
            ("daily 2:00", "daily 02:00"),
            ("Daily at 02:00:00 UTC", "daily 02:00"),
            ("every day at 2:30 PM", "daily 14:30"),
            ("nightly 12am", "daily 00:00"),
            ("weekly Sunday 02:00", "weekly sun 02:00"),
            ("every Tues, 4am", "weekly tue 04:00"),
            ("on Saturdays at noon", "weekly sat 12:00"),
            ("weekdays 22:15", "15 22 * * mon-fri"),
            ("0 2 * * * UTC", "0 2 * * *"),
            ("Every 6 hours", "every 6h"),
            ("hourly", "every 1h"),
            ("@weekly", "weekly sun 00:00"),
            ("never", "off"),
        ] {
            assert_eq!(read(text).to_string(), stored, "{text}");
            assert_eq!(read(text), read(stored), "{text}");
        }
    }

    #[test]
    fn a_leap_day_is_found_years_away_in_both_directions_and_at_any_millisecond() {
        let schedule = read("0 0 29 feb *");
        // 2024-02-29 and 2028-02-29, 00:00 UTC.
        let (past, coming) = (1_709_164_800_000, 1_835_395_200_000);
        assert_eq!(schedule.latest(MONDAY + 1), Some(past));
        assert_eq!(schedule.next(MONDAY + 59_999), Some(coming));
        assert_eq!(schedule.latest(coming), Some(coming));
        assert_eq!(schedule.latest(coming - 1), Some(past));
        assert_eq!(schedule.next(coming), Some(1_961_625_600_000));
        assert_eq!(schedule.latest(HOUR), None, "before the Unix epoch");
    }

    /// Schedules are in UTC, so an hour that a time zone skips or repeats occurs exactly once.
    #[test]
    fn daylight_saving_changes_do_not_shift_schedules() {
        // 2026-10-25, 2026-11-01, 2027-03-14 and 2027-03-28: Europe and North America, 00:00 UTC.
        for midnight in [
            1_792_886_400_000,
            1_793_491_200_000,
            1_804_982_400_000,
            1_806_192_000_000,
        ] {
            assert_eq!(midnight % DAY, 0);
            for (text, minute) in [("30 2 * * *", 150), ("30 1 * * sun", 90)] {
                let schedule = read(text);
                let due = midnight + minute * MINUTE;
                assert_eq!(schedule.next(midnight), Some(due), "{text}");
                assert_eq!(schedule.latest(midnight + DAY - 1), Some(due), "{text}");
            }
            let (daily, cron) = (read("daily 02:30"), read("30 2 * * *"));
            let half_hours = read("*/30 * * * *");
            for minute in 0..24 * 60 {
                let now = midnight + minute * MINUTE;
                assert_eq!(cron.latest(now), daily.latest(now));
                assert_eq!(cron.next(now), daily.next(now));
                let half_hour = now / (30 * MINUTE) * 30 * MINUTE;
                assert_eq!(half_hours.latest(now), Some(half_hour));
            }
        }
    }

    #[test]
    fn cron_latest_and_next_find_the_same_occurrences() {
        for text in [
            "*/7 */5 * * *",
            "30 2 * * mon-fri",
            "0 0 31 * *",
            "0 0 L * *",
            "0 4 * * fri#1",
            "0 0 13 * fri",
        ] {
            let schedule = read(text);
            let mut last = schedule.next(MONDAY).expect(text);
            for _ in 0..50 {
                let next = schedule.next(last).expect(text);
                assert!(next > last, "{text}");
                assert_eq!(schedule.latest(next), Some(next), "{text}");
                assert_eq!(schedule.latest(next - 1), Some(last), "{text}");
                assert_eq!(schedule.next(next - 1), Some(next), "{text}");
                last = next;
            }
        }
    }
}
