//! Computes the latest recoverable time by matching timestamped flush positions against the
//! archived WAL.

use std::collections::VecDeque;

use cluster_core::{Lsn, TimelineId};

/// Maximum number of samples; over an hour at one per second. Beyond it, every other sample is
/// dropped and sampling slows down, which can make the result older but never newer.
const MAX_SAMPLES: usize = 4096;

/// Flush positions over time on one timeline, and how far that timeline is archived.
#[derive(Clone, Debug, Default, serde::Serialize, serde::Deserialize)]
pub struct Coverage {
    timeline: Option<TimelineId>,
    samples: VecDeque<(u64, Lsn)>,
    /// Minimum interval between two samples, in milliseconds.
    step_ms: u64,
    end: Lsn,
    recoverable: Option<u64>,
}

impl Coverage {
    /// Records that everything committed before `at_ms` precedes `flushed`. A new timeline resets
    /// the state, because it is not yet known how much of it is archived.
    pub fn record_flush(&mut self, timeline: TimelineId, at_ms: u64, flushed: Lsn) {
        if self.timeline != Some(timeline) {
            *self = Coverage {
                timeline: Some(timeline),
                ..Coverage::default()
            };
        }
        if flushed <= self.end {
            self.recoverable = Some(at_ms);
            return;
        }
        let newest = self.samples.back();
        if newest.is_some_and(|(newest, _)| at_ms.saturating_sub(*newest) < self.step_ms) {
            return;
        }
        self.samples.push_back((at_ms, flushed));
        if self.samples.len() > MAX_SAMPLES {
            self.thin();
        }
    }

    /// Records that every segment of the timeline up to `end` is in the repository.
    pub fn archived(&mut self, timeline: TimelineId, end: Lsn) {
        if self.timeline == Some(timeline) {
            self.end = self.end.max(end);
            self.advance();
        }
    }

    /// Records that a WAL range is in the repository. It counts only if everything before it is
    /// too.
    pub fn streamed(&mut self, timeline: TimelineId, from: Lsn, to: Lsn) {
        if from <= self.end {
            self.archived(timeline, to);
        }
    }

    /// Follows a clock that was set back, so that the recorded times keep their age.
    pub fn set_back(&mut self, by_ms: u64) {
        let samples = self.samples.iter_mut().map(|(at_ms, _)| at_ms);
        for at_ms in samples.chain(&mut self.recoverable) {
            *at_ms = at_ms.saturating_sub(by_ms);
        }
    }

    /// The time before which every commit is in the repository, if known.
    pub fn recoverable(&self) -> Option<u64> {
        self.recoverable
    }

    /// Whether archiving the current segment would give the first recoverable time.
    pub fn awaits_first_segment(&self) -> bool {
        self.recoverable.is_none() && !self.samples.is_empty()
    }

    fn thin(&mut self) {
        let mut index = 0;
        self.samples.retain(|_| {
            index += 1;
            index % 2 == 1
        });
        if let (Some((first, _)), Some((last, _))) = (self.samples.front(), self.samples.back()) {
            self.step_ms = last.saturating_sub(*first) / (MAX_SAMPLES as u64 / 2);
        }
    }

    fn advance(&mut self) {
        while let Some((at_ms, flushed)) = self.samples.front()
            && *flushed <= self.end
        {
            self.recoverable = Some(*at_ms);
            self.samples.pop_front();
        }
        if self.samples.is_empty() {
            self.step_ms = 0;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ONE: TimelineId = TimelineId(1);

    #[test]
    fn time_is_recoverable_once_its_flushed_wal_is_archived() {
        let mut coverage = Coverage::default();
        coverage.record_flush(ONE, 1000, Lsn(50));
        coverage.record_flush(ONE, 2000, Lsn(150));
        assert_eq!(coverage.recoverable(), None);
        coverage.archived(ONE, Lsn(100));
        assert_eq!(coverage.recoverable(), Some(1000));
        coverage.archived(ONE, Lsn(200));
        assert_eq!(coverage.recoverable(), Some(2000));
        // Nothing new was written since.
        coverage.record_flush(ONE, 3000, Lsn(200));
        assert_eq!(coverage.recoverable(), Some(3000));
        coverage.record_flush(ONE, 4000, Lsn(201));
        assert_eq!(coverage.recoverable(), Some(3000));
    }

    #[test]
    fn times_follow_a_clock_that_is_set_back() {
        let mut coverage = Coverage::default();
        coverage.record_flush(ONE, 8000, Lsn(50));
        coverage.record_flush(ONE, 9000, Lsn(150));
        coverage.archived(ONE, Lsn(100));
        coverage.set_back(7000);
        assert_eq!(coverage.recoverable(), Some(1000));
        coverage.archived(ONE, Lsn(200));
        assert_eq!(coverage.recoverable(), Some(2000));
    }

    #[test]
    fn streamed_wal_counts_once_all_earlier_wal_is_archived() {
        let mut coverage = Coverage::default();
        coverage.record_flush(ONE, 1000, Lsn(150));
        coverage.streamed(ONE, Lsn(100), Lsn(150));
        assert_eq!(coverage.recoverable(), None);
        coverage.archived(ONE, Lsn(100));
        coverage.streamed(ONE, Lsn(100), Lsn(150));
        assert_eq!(coverage.recoverable(), Some(1000));
    }

    #[test]
    fn segment_of_another_timeline_adds_no_coverage() {
        let mut coverage = Coverage::default();
        coverage.archived(ONE, Lsn(1000));
        coverage.record_flush(TimelineId(2), 1000, Lsn(50));
        coverage.archived(ONE, Lsn(1000));
        assert_eq!(coverage.recoverable(), None);
        coverage.archived(TimelineId(2), Lsn(60));
        assert_eq!(coverage.recoverable(), Some(1000));
        coverage.record_flush(TimelineId(3), 2000, Lsn(55));
        assert_eq!(coverage.recoverable(), None);
    }

    #[test]
    fn long_outage_uses_bounded_memory_and_never_overstates_coverage() {
        let mut coverage = Coverage::default();
        for at in 1..100_000 {
            coverage.record_flush(ONE, at, Lsn(at));
        }
        assert!(coverage.samples.len() <= MAX_SAMPLES);
        coverage.archived(ONE, Lsn(50_000));
        let found = coverage.recoverable().expect("known");
        assert!((40_000..=50_000).contains(&found), "{found}");
    }
}
