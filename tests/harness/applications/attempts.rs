//! The log that the client programs write, and the stalls in it.

use std::time::Duration;

use anyhow::{Context, Result};
use rustix::time::{ClockId, clock_gettime};

/// The time from the start of a worker's attempt to the start of its next, as in the programs.
const INTERVAL: Duration = Duration::from_millis(200);

/// A moment on `CLOCK_MONOTONIC`, which the test shares with every host.
#[derive(Clone, Copy, Debug)]
pub struct Mark(pub(super) Duration);

impl Mark {
    /// The present.
    pub fn now() -> Self {
        let time = clock_gettime(ClockId::Monotonic);
        Self(Duration::try_from(time).unwrap_or_default())
    }
}

/// One transaction that has ended.
#[derive(Debug)]
pub struct Attempt {
    pub worker: usize,
    pub number: u64,
    pub start: Duration,
    pub end: Duration,
    /// `None` if the commit was acknowledged.
    pub error: Option<String>,
}

/// Parses lines of the form `WORKER NUMBER START_NS END_NS ok` or `… error TEXT`.
pub fn parse(log: &str) -> Result<Vec<Attempt>> {
    // The last line may still be incomplete.
    let lines = log.split_inclusive('\n');
    lines
        .filter_map(|line| line.strip_suffix('\n'))
        .map(|line| parse_line(line).with_context(|| format!("invalid attempt: {line}")))
        .collect()
}

fn parse_line(line: &str) -> Option<Attempt> {
    let mut fields = line.splitn(5, ' ');
    Some(Attempt {
        worker: fields.next()?.parse().ok()?,
        number: fields.next()?.parse().ok()?,
        start: Duration::from_nanos(fields.next()?.parse().ok()?),
        end: Duration::from_nanos(fields.next()?.parse().ok()?),
        error: match fields.next()? {
            "ok" => None,
            outcome => Some(outcome.strip_prefix("error ")?.to_owned()),
        },
    })
}

/// The longest time between `from` and `to` for which one worker was trying to commit. A stall
/// spans failed attempts, and one that has not ended counts until `to`.
pub fn longest_stall<'a>(
    attempts: impl Iterator<Item = &'a Attempt>,
    from: Mark,
    to: Mark,
) -> Duration {
    let length = |start: Duration, end: Duration| end.min(to.0).saturating_sub(start.max(from.0));
    let (mut longest, mut failing_since, mut next_start) = (Duration::ZERO, None, from.0);
    for attempt in attempts {
        let start = *failing_since.get_or_insert(attempt.start);
        if attempt.error.is_none() {
            longest = longest.max(length(start, attempt.end));
            failing_since = None;
            next_start = attempt.end.max(attempt.start + INTERVAL);
        }
    }
    longest.max(length(failing_since.unwrap_or(next_start), to.0))
}

/// The longest time between `from` and `to` in which no worker committed.
pub fn longest_gap(attempts: &[Attempt], from: Mark, to: Mark) -> Duration {
    let commits = attempts.iter().filter(|attempt| attempt.error.is_none());
    let mut times = vec![from.0, to.0];
    times.extend(commits.map(|it| it.end).filter(|end| *end > from.0));
    times.sort();
    let gaps = times.windows(2).map(|pair| pair[1] - pair[0]);
    gaps.max().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn stall_s(attempts: &[(u64, u64, &str)], from: u64, to: u64) -> f64 {
        let line = |(start, end, outcome): &(u64, u64, &str)| {
            format!("0 0 {start}000000000 {end}000000000 {outcome}\n")
        };
        let log = attempts.iter().map(line).collect::<String>() + "0 0 incomple";
        let [from, to] = [from, to].map(|seconds| Mark(Duration::from_secs(seconds)));
        longest_stall(parse(&log).unwrap().iter(), from, to).as_secs_f64()
    }

    #[test]
    fn a_stall_spans_failed_attempts_within_the_window() {
        let attempts = [(1, 2, "ok"), (3, 4, "error no route"), (5, 8, "ok")];
        assert_eq!(stall_s(&attempts, 0, 9), 5.0);
        assert_eq!(stall_s(&attempts, 6, 9), 2.0);
    }

    #[test]
    fn a_stall_that_has_not_ended_counts() {
        assert_eq!(stall_s(&[(1, 2, "ok")], 0, 30), 28.0);
        assert_eq!(stall_s(&[(1, 2, "ok"), (3, 4, "error reset")], 0, 30), 27.0);
    }
}
