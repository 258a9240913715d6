//! Derives the write outage and the recovery of throughput from the times of acknowledged commits.

use std::ops::Range;
use std::time::Duration;

/// The period over which throughput is measured after an outage.
pub const WINDOW: Duration = Duration::from_secs(1);
/// The share of the earlier throughput that counts as recovered.
pub const RECOVERED_PERCENT: u32 = 90;

/// The longest gap between two commits that overlaps `period`. `times` must be sorted.
///
/// Returns `None` unless there are commits on both sides of the period, because a gap without an
/// end has no length.
pub fn longest_gap(times: &[Duration], period: &Range<Duration>) -> Option<Range<Duration>> {
    if *times.first()? > period.start || *times.last()? < period.end {
        return None;
    }
    let gaps = times.windows(2).map(|pair| pair[0]..pair[1]);
    gaps.filter(|gap| gap.end > period.start && gap.start < period.end)
        .max_by_key(|gap| gap.end - gap.start)
}

/// The commits per second during `period`.
pub fn rate(times: &[Duration], period: &Range<Duration>) -> f64 {
    let count = times.iter().filter(|time| period.contains(*time)).count();
    count as f64 / (period.end - period.start).as_secs_f64()
}

/// The first commit at or after `from` that begins a [`WINDOW`] with at least
/// [`RECOVERED_PERCENT`] of `rate_before` commits per second. `times` must be sorted.
pub fn recovered_at(times: &[Duration], from: Duration, rate_before: f64) -> Option<Duration> {
    let needed = rate_before * WINDOW.as_secs_f64() * f64::from(RECOVERED_PERCENT) / 100.0;
    let needed = needed.ceil() as usize;
    if needed == 0 {
        return None;
    }
    let later = &times[times.partition_point(|time| *time < from)..];
    let mut runs = later.windows(needed);
    runs.find(|run| run[needed - 1] - run[0] < WINDOW)
        .map(|run| run[0])
}

/// The median of times in which `None` stands for "longer than the limit". Such a round counts as
/// the slowest, because leaving it out would flatter the result.
pub fn median(times: impl IntoIterator<Item = Option<Duration>>) -> Option<Duration> {
    let mut sorted: Vec<Option<Duration>> = times.into_iter().collect();
    sorted.sort_by_key(|time| time.unwrap_or(Duration::MAX));
    let lower = sorted[sorted.len().checked_sub(1)? / 2]?;
    let upper = sorted[sorted.len() / 2]?;
    Some((lower + upper) / 2)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ms(millis: u64) -> Duration {
        Duration::from_millis(millis)
    }

    fn every(step: usize, millis: Range<u64>) -> Vec<Duration> {
        millis.step_by(step).map(ms).collect()
    }

    #[test]
    fn outage_may_begin_before_the_period_and_ignores_gaps_outside_it() {
        let times = [0, 5000, 5010, 5400, 5410, 5600, 9000].map(ms);
        let gap = longest_gap(&times, &(ms(5020)..ms(5500)));
        assert_eq!(gap, Some(ms(5010)..ms(5400)));
    }

    #[test]
    fn outage_without_a_beginning_or_an_end_is_not_measured() {
        let times = [100, 110, 120].map(ms);
        assert_eq!(longest_gap(&times, &(ms(105)..ms(500))), None);
        assert_eq!(longest_gap(&times, &(ms(50)..ms(115))), None);
        assert_eq!(longest_gap(&[], &(ms(0)..ms(1))), None);
    }

    #[test]
    fn throughput_recovers_with_the_first_window_at_ninety_percent() {
        let slow = [every(10, 0..2000), every(20, 3000..6000)].concat();
        let before = rate(&slow, &(ms(0)..ms(2000)));
        assert!((before - 100.0).abs() < 1e-9, "{before}");
        assert_eq!(recovered_at(&slow, ms(3000), before), None);
        // 10 slow and 80 fast commits fit into the window that begins at 5.8 s.
        let recovered = [slow, every(10, 6000..8000)].concat();
        assert_eq!(recovered_at(&recovered, ms(3000), before), Some(ms(5800)));
        assert_eq!(recovered_at(&recovered, ms(3000), 0.0), None);
    }

    #[test]
    fn median_counts_a_round_beyond_the_limit_as_the_slowest() {
        let of = |times: &[Option<u64>]| median(times.iter().map(|time| time.map(ms)));
        assert_eq!(of(&[None, Some(30), Some(10)]), Some(ms(30)));
        assert_eq!(of(&[Some(30), Some(10)]), Some(ms(20)));
        assert_eq!(of(&[None, Some(10)]), None);
        assert_eq!(of(&[]), None);
    }
}
