//! Estimates how long a standby would need to replay the WAL that it has received.
//!
//! Replay continues while the old primary's lease expires, so the estimate is compared with the
//! whole RTO.

use std::collections::VecDeque;
use std::time::Duration;

use crate::base::Lsn;
use crate::base::check::CheckResult;
use crate::base::units::show_duration;

/// The limit while `rto` is not set.
const DEFAULT_LIMIT_MS: u64 = 60_000;
/// A smaller backlog is ignored. Received WAL can end in a partial record, which is never replayed.
const NEGLIGIBLE_BYTES: u64 = 1 << 20;
/// Positions are a little older than their sample, which distorts the rate of a shorter interval.
const MIN_INTERVAL_MS: u64 = 1000;
/// The number of intervals over which the rate is averaged.
const WINDOW: usize = 15;
/// How long a problem must last before it is reported.
const RAISE_AFTER_MS: u64 = 30_000;
/// How long it must be gone before the report ends.
const CLEAR_AFTER_MS: u64 = 10_000;

/// A standby's positions at one time.
#[derive(Clone, Copy, Debug)]
pub struct ReplaySample {
    /// Milliseconds on a monotonic clock.
    pub at_ms: u64,
    /// The end of the flushed WAL.
    pub received: Lsn,
    /// The end of the replayed WAL.
    pub replayed: Lsn,
    /// Whether a pause, an apply delay or a recovery conflict holds replay. A failover ends these.
    pub is_held: bool,
}

impl ReplaySample {
    fn backlog(self) -> u64 {
        self.replayed.bytes_behind(self.received)
    }
}

/// The state of the check `replay-backlog` on one standby.
#[derive(Debug, Default)]
pub struct ReplayBacklog {
    previous: Option<ReplaySample>,
    /// Bytes and milliseconds of the latest intervals in which replay neither ran out of WAL nor
    /// was held. Only these show how fast it can be.
    busy: VecDeque<(u64, u64)>,
    /// The highest rate of any interval, in bytes per second.
    peak_rate: u64,
    result: Option<CheckResult>,
    /// Since when the samples contradict `result`.
    contradicted_since_ms: Option<u64>,
}

impl ReplayBacklog {
    /// Adds a sample and returns the result of the check, or `None` if there is none yet.
    pub fn observe(&mut self, sample: ReplaySample, rto_ms: Option<u64>) -> Option<CheckResult> {
        match self.previous {
            Some(previous) if sample.at_ms.saturating_sub(previous.at_ms) < MIN_INTERVAL_MS => {
                return self.result.clone();
            }
            Some(previous) => self.measure(previous, sample),
            None => {}
        }
        self.previous = Some(sample);
        let latest = self.judge(sample, rto_ms);
        self.debounce(latest, sample.at_ms);
        self.result.clone()
    }

    fn measure(&mut self, from: ReplaySample, to: ReplaySample) {
        let bytes = from.replayed.bytes_behind(to.replayed);
        let ms = to.at_ms - from.at_ms;
        self.peak_rate = self.peak_rate.max(bytes.saturating_mul(1000) / ms);
        let has_caught_up = from.backlog() < NEGLIGIBLE_BYTES || to.replayed >= from.received;
        // After a restart, replay resumes at an earlier position.
        if has_caught_up || to.replayed < from.replayed {
            self.busy.clear();
        } else if !from.is_held && !to.is_held {
            if self.busy.len() == WINDOW {
                self.busy.pop_front();
            }
            self.busy.push_back((bytes, ms));
        }
    }

    /// Bytes per second, or `None` without a busy interval.
    fn rate(&self) -> Option<u64> {
        let bytes: u64 = self.busy.iter().map(|(bytes, _)| bytes).sum();
        let ms: u64 = self.busy.iter().map(|(_, ms)| ms).sum();
        bytes.saturating_mul(1000).checked_div(ms)
    }

    fn judge(&self, sample: ReplaySample, rto_ms: Option<u64>) -> CheckResult {
        let (backlog, rate) = (sample.backlog(), self.rate());
        let limit_ms = rto_ms.unwrap_or(DEFAULT_LIMIT_MS);
        // The peak is only a lower bound of the speed: it can pass the check, but gives no estimate.
        let needs_ms = backlog
            .saturating_mul(1000)
            .checked_div(rate.unwrap_or(self.peak_rate));
        if backlog < NEGLIGIBLE_BYTES || needs_ms.is_some_and(|ms| ms <= limit_ms) {
            return CheckResult::Passed;
        }
        let limit = show_duration(Duration::from_millis(limit_ms));
        let limit = match rto_ms {
            Some(_) => format!("the RTO of {limit}"),
            None => format!("{limit} (rto is not set)"),
        };
        let outlook = match (rate, needs_ms) {
            (Some(rate), Some(ms)) => format!(
                "at {} kB/s a promotion would take about {} s, more than {limit}",
                rate >> 10,
                ms.div_ceil(1000)
            ),
            (Some(_), None) => {
                format!("replay makes no progress, so a promotion may exceed {limit}")
            }
            (None, _) => format!("the replay rate is unknown, so a promotion may exceed {limit}"),
        };
        let remedy = if sample.is_held {
            "replay is held: resume it, end the conflicting queries or remove recovery_min_apply_delay"
        } else {
            "check the standby's I/O and CPU load, or reduce the primary's write rate"
        };
        let message = format!("{} MB of WAL awaits replay; {outlook}", backlog >> 20);
        CheckResult::failed(message, remedy)
    }

    fn debounce(&mut self, latest: CheckResult, now_ms: u64) {
        let was_failing = self
            .result
            .as_ref()
            .and_then(CheckResult::problem)
            .is_some();
        let wait_ms = match (was_failing, latest.problem().is_some()) {
            (false, true) => RAISE_AFTER_MS,
            (true, false) => CLEAR_AFTER_MS,
            (false, false) | (true, true) => 0,
        };
        let since_ms = *self.contradicted_since_ms.get_or_insert(now_ms);
        if now_ms - since_ms >= wait_ms {
            self.result = Some(latest);
            self.contradicted_since_ms = None;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MB: u64 = 1 << 20;

    /// A standby that is sampled once per second.
    #[derive(Default)]
    struct Standby {
        check: ReplayBacklog,
        seconds: u64,
        received: u64,
        replayed: u64,
        is_held: bool,
        rto_ms: Option<u64>,
    }

    impl Standby {
        /// Receives and replays at these rates, and returns the last result as text.
        fn run(&mut self, seconds: u64, receives: u64, replays: u64) -> String {
            let mut result = None;
            for _ in 0..seconds {
                self.seconds += 1;
                self.received += receives;
                self.replayed = self.received.min(self.replayed + replays);
                let sample = ReplaySample {
                    at_ms: self.seconds * 1000,
                    received: Lsn(self.received),
                    replayed: Lsn(self.replayed),
                    is_held: self.is_held,
                };
                result = self.check.observe(sample, self.rto_ms);
            }
            match result {
                None => "none".to_owned(),
                Some(CheckResult::Passed) => "passed".to_owned(),
                Some(CheckResult::Failed(problem)) => problem.message,
            }
        }
    }

    fn caught_up(rto_ms: Option<u64>) -> Standby {
        let mut standby = Standby {
            rto_ms,
            ..Standby::default()
        };
        assert_eq!(standby.run(5, 100, MB), "passed");
        standby
    }

    #[test]
    fn a_lasting_backlog_is_reported_with_its_estimate_and_clears_late() {
        let mut standby = caught_up(Some(10_000));
        assert_eq!(
            standby.run(60, 20 * MB, 10 * MB),
            "600 MB of WAL awaits replay; at 10240 kB/s a promotion would take about 60 s, more \
             than the RTO of 10s"
        );
        // After 50 s, 100 MB are left, which is within the limit.
        assert_ne!(standby.run(59, 0, 10 * MB), "passed");
        assert_eq!(standby.run(1, 0, 10 * MB), "passed");
    }

    #[test]
    fn bursts_are_not_reported() {
        let mut standby = caught_up(Some(1000));
        for _ in 0..5 {
            assert_eq!(standby.run(1, 250 * MB, 10 * MB), "passed");
            for _ in 0..30 {
                assert_eq!(standby.run(1, 0, 10 * MB), "passed");
            }
        }
    }

    #[test]
    fn without_an_rto_the_limit_is_one_minute() {
        let mut standby = caught_up(None);
        standby.received += 500 * MB;
        assert_eq!(standby.run(100, 10 * MB, 10 * MB), "passed");
        standby.received += 500 * MB;
        let message = standby.run(40, 10 * MB, 10 * MB);
        assert!(message.ends_with("1min (rto is not set)"), "{message}");
    }

    #[test]
    fn stalled_replay_is_reported_unless_only_a_partial_record_is_left() {
        let mut standby = caught_up(None);
        standby.received += 8192;
        assert_eq!(standby.run(100, 0, 0), "passed");
        let message = standby.run(40, MB, 0);
        assert!(message.contains("no progress"), "{message}");
    }

    #[test]
    fn an_unknown_rate_does_not_pass() {
        let mut standby = Standby {
            is_held: true,
            ..Standby::default()
        };
        assert_eq!(standby.run(10, 2 * MB, 0), "none");
        let message = standby.run(30, 2 * MB, 0);
        assert!(message.contains("rate is unknown"), "{message}");
    }

    #[test]
    fn held_replay_is_judged_by_its_earlier_speed() {
        let mut standby = caught_up(None);
        standby.run(5, 50 * MB, 50 * MB);
        standby.is_held = true;
        assert_eq!(standby.run(200, 10 * MB, 0), "passed");
        assert_ne!(standby.run(200, 10 * MB, 0), "passed");
    }
}
