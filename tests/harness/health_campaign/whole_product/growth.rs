//! Decides whether a quantity keeps growing.

use std::time::Duration;

/// In less time, warming up cannot be told from a leak.
pub const SHORTEST_SPAN: Duration = Duration::from_secs(30 * 60);
/// In each third of the span.
const FEWEST_SAMPLES: usize = 3;

/// A value, and the time of the run at which it was read.
pub type Sample = (Duration, u64);

/// The judgment of a series. The numbers are its lowest value in each third of its span.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Trend {
    /// The series is too short or too sparse.
    Unknown,
    Bounded([u64; 3]),
    Growing([u64; 3]),
}

/// A quantity keeps growing if its floor rises by more than `slack` from each third to the next.
/// Floors ignore work in progress and whatever waits for the next pruning, and a cache that has
/// filled raises them only once. `samples` are in the order of time.
pub fn judge(samples: &[Sample], slack: u64) -> Trend {
    let (Some((first, _)), Some((last, _))) = (samples.first(), samples.last()) else {
        return Trend::Unknown;
    };
    let span = *last - *first;
    if span < SHORTEST_SPAN {
        return Trend::Unknown;
    }
    let floor = |third: u128| {
        let third_of = |time: Duration| (3 * (time - *first).as_millis() / span.as_millis()).min(2);
        let own = samples.iter().filter(|(time, _)| third_of(*time) == third);
        let values = Vec::from_iter(own.map(|(_, value)| *value));
        let is_dense = values.len() >= FEWEST_SAMPLES;
        values.into_iter().min().filter(|_| is_dense)
    };
    match [0, 1, 2].map(floor) {
        [Some(a), Some(b), Some(c)] if b > a + slack && c > b + slack => Trend::Growing([a, b, c]),
        [Some(a), Some(b), Some(c)] => Trend::Bounded([a, b, c]),
        _ => Trend::Unknown,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn trend(minutes: impl Iterator<Item = u64>, value: impl Fn(u64) -> u64) -> Trend {
        let sample = |minute| (Duration::from_secs(60 * minute), value(minute));
        judge(&Vec::from_iter(minutes.map(sample)), 5)
    }

    #[test]
    fn a_leak_is_found_also_below_a_larger_sawtooth() {
        assert_eq!(trend(0..=36, |t| 100 + t), Trend::Growing([100, 112, 124]));
        assert_eq!(
            trend(0..=36, |t| t + 500 * (t % 4)),
            Trend::Growing([0, 12, 24])
        );
    }

    #[test]
    fn pruning_warming_up_peaks_and_slack_are_no_growth() {
        assert_eq!(trend(0..=36, |t| 50 * (t % 7)), Trend::Bounded([0; 3]));
        assert_eq!(
            trend(0..=36, |t| 9 * t.min(10)),
            Trend::Bounded([0, 90, 90])
        );
        assert_eq!(trend(0..=36, |t| t % 2 * t * t), Trend::Bounded([0; 3]));
        assert_eq!(trend(0..=36, |t| t / 3), Trend::Bounded([0, 4, 8]));
    }

    #[test]
    fn a_short_or_sparse_series_is_not_judged() {
        assert_eq!(trend(std::iter::empty(), |_| 1), Trend::Unknown);
        assert_eq!(trend(0..30, |_| 1), Trend::Unknown);
        assert_eq!(trend((0..10).chain(30..40), |_| 1), Trend::Unknown);
    }
}
