//! Merges the logs of a cluster by time, and splits a write outage into the phases of a role change.

use std::collections::BTreeSet;
use std::ops::Range;
use std::time::Duration;

use jiff::Timestamp;

/// The phases of a role change, each with the reason codes whose first log line ends it. The last
/// phase ends with the outage.
pub const PHASES: [(&str, &[&str]); 6] = [
    ("Drain or detect, and end the epoch", &["promise"]),
    (
        "Seal, fence and wait for the lease",
        &["chosen", "restart-in-place"],
    ),
    ("Grant, until the promotion begins", &["promote"]),
    (
        "Promote",
        &[
            "preparing",
            "tell-promoted",
            "waiting-for-confirmation",
            "waiting-for-activation",
        ],
    ),
    ("Attach a standby and activate", &["open-gate"]),
    ("Admit clients, until the first commit", &[]),
];

/// One log line.
#[derive(Debug)]
struct Line {
    /// Unix time.
    at: Duration,
    source: String,
    text: String,
}

/// Log lines of several sources, in order of time.
#[derive(Debug, Default)]
pub struct Timeline(Vec<Line>);

impl Timeline {
    /// Adds the lines within `period`, in Unix time, of a daemon's or a server's log.
    pub fn add(&mut self, source: &str, log: &str, period: &Range<Duration>) {
        // Reconnecting clients make a server repeat an error hundreds of times.
        let mut server_errors = BTreeSet::new();
        for (at, text) in log.lines().filter_map(split_time) {
            let error = text.split_once("] FATAL:").map(|(_, message)| message);
            if period.contains(&at) && error.is_none_or(|message| server_errors.insert(message)) {
                let (source, text) = (source.to_owned(), text.to_owned());
                self.0.push(Line { at, source, text });
            }
        }
        self.0.sort_by_key(|line| line.at);
    }

    /// The length of each of the [`PHASES`]; `None` if its beginning or end was not logged during
    /// the outage.
    pub fn phases(&self, outage: &Range<Duration>) -> Vec<Option<Duration>> {
        let mut rest = outage.clone();
        let mut begin = Some(outage.start);
        let mut lengths = Vec::new();
        for (_, codes) in PHASES {
            let end = if codes.is_empty() {
                Some(outage.end)
            } else {
                self.first_of(codes, &rest)
            };
            lengths.push(begin.zip(end).map(|(begin, end)| end - begin));
            rest.start = end.unwrap_or(rest.start);
            begin = end;
        }
        lengths
    }

    fn first_of(&self, codes: &[&str], period: &Range<Duration>) -> Option<Duration> {
        let has_code = |line: &&Line| {
            let words = line.text.split(' ');
            let mut reasons = words.filter_map(|word| word.strip_prefix("reason="));
            reasons.any(|reason| codes.contains(&reason))
        };
        let within = self.0.iter().filter(|line| period.contains(&line.at));
        within.filter(has_code).map(|line| line.at).min()
    }

    /// All lines, with their times in milliseconds relative to `origin`.
    pub fn render(&self, origin: Duration) -> String {
        let render = |line: &Line| {
            let offset = (line.at.as_secs_f64() - origin.as_secs_f64()) * 1000.0;
            format!("{offset:>9.1}  {:<11}  {}\n", line.source, line.text)
        };
        self.0.iter().map(render).collect()
    }
}

/// Splits off an RFC 3339 time, or PostgreSQL's `%m` in UTC.
fn split_time(line: &str) -> Option<(Duration, &str)> {
    let parse = |time: &str| {
        let micros = time.parse::<Timestamp>().ok()?.as_microsecond();
        u64::try_from(micros).ok().map(Duration::from_micros)
    };
    let (first, rest) = line.split_once(' ')?;
    if let Some(at) = parse(first) {
        return Some((at, rest.trim_start()));
    }
    let (time, rest) = rest.split_once(" UTC ")?;
    Some((parse(&format!("{first}T{time}Z"))?, rest))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ms(millis: u64) -> Duration {
        Duration::from_millis(millis)
    }

    fn phases(lines: &[(u64, &str)]) -> Vec<Option<u128>> {
        let mut timeline = Timeline::default();
        for (millis, code) in lines {
            let log = format!("1970-01-01T00:00:00.{millis:03}000Z  INFO x: y reason={code} a=b");
            timeline.add("m1", &log, &(ms(0)..ms(1000)));
        }
        let lengths = timeline.phases(&(ms(100)..ms(900)));
        let to_millis = |length: Option<Duration>| length.map(|length| length.as_millis());
        lengths.into_iter().map(to_millis).collect()
    }

    #[test]
    fn phases_add_up_to_the_outage() {
        let lengths = phases(&[
            (800, "open-gate"),
            (50, "promise"),
            (110, "promise"),
            (120, "promise"),
            (200, "chosen"),
            (210, "promote-cluster"),
            (230, "promote"),
            (400, "waiting-for-confirmation"),
        ]);
        assert_eq!(lengths, [10, 90, 30, 170, 400, 100].map(Some));
    }

    #[test]
    fn phases_next_to_a_missing_line_are_not_measured() {
        let lengths = phases(&[
            (110, "promise"),
            (230, "promote"),
            (400, "preparing"),
            (950, "open-gate"),
        ]);
        assert_eq!(lengths, [Some(10), None, None, Some(170), None, None]);
    }

    #[test]
    fn merges_server_and_daemon_logs_without_repeated_errors() {
        let server = "1970-01-01 00:00:01.000 UTC [7] FATAL:  closed\n\
                      \tcontinued line\n\
                      1970-01-01 00:00:01.500 UTC [8] FATAL:  closed\n";
        let daemon = "1970-01-01T00:00:00.750000Z  INFO early\n\
                      1970-01-01T00:00:03.000000Z  INFO too late\n";
        let mut timeline = Timeline::default();
        timeline.add("m1 postgres", server, &(ms(0)..ms(2000)));
        timeline.add("m1 clusterd", daemon, &(ms(0)..ms(2000)));
        let text = timeline.render(ms(1000));
        assert_eq!(
            text.lines().map(str::trim).collect::<Vec<_>>(),
            [
                "-250.0  m1 clusterd  INFO early",
                "0.0  m1 postgres  [7] FATAL:  closed"
            ]
        );
    }
}
