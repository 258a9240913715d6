//! Schedules the leader's heartbeats.
//!
//! Any round of messages resets the followers' election timers, including the round that confirms a
//! lease renewal, so a heartbeat is due one interval after the latest round of any kind. While all
//! members answer those rounds, the heartbeats in between need no reply.
//!
//! openraft's own timer is disabled because it does not know about the other rounds. A full
//! openraft heartbeat is still triggered after each commit and once a second, because only that
//! carries the commit index.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// Maximum interval between full heartbeats.
const FULL_HEARTBEAT_INTERVAL: Duration = Duration::from_secs(1);

/// Tracks when the latest message round started.
#[derive(Debug, Default)]
pub struct HeartbeatSchedule(Mutex<Rounds>);

#[derive(Clone, Copy, Debug, Default)]
struct Rounds {
    newest: Option<Instant>,
    /// The latest full heartbeat.
    last_full: Option<Instant>,
    /// The commit index announced by the latest scheduled full heartbeat. The one sent right after
    /// a commit does not count, because it may be too early.
    announced_commit: Option<u64>,
}

impl HeartbeatSchedule {
    /// Records that a round of messages to all voters starts now.
    pub fn record_round(&self, now: Instant) {
        self.0.lock().newest = Some(now);
    }

    pub fn record_full_round(&self, now: Instant) {
        let mut rounds = self.0.lock();
        (rounds.newest, rounds.last_full) = (Some(now), Some(now));
    }

    pub fn record_announced(&self, committed: Option<u64>) {
        self.0.lock().announced_commit = committed;
    }

    /// The time until the next heartbeat is due.
    pub fn time_until_due(&self, interval: Duration, now: Instant) -> Duration {
        self.rounds().newest.map_or(Duration::ZERO, |newest| {
            (newest + interval).saturating_duration_since(now)
        })
    }

    /// The start of the latest round, unless a full heartbeat is due because of its age or a new
    /// commit index.
    pub fn reusable_round(&self, now: Instant, committed: Option<u64>) -> Option<Instant> {
        let Rounds {
            newest,
            last_full,
            announced_commit,
        } = self.rounds();
        let is_recent =
            last_full.is_some_and(|last_full| now < last_full + FULL_HEARTBEAT_INTERVAL);
        newest.filter(|_| is_recent && announced_commit == committed)
    }

    fn rounds(&self) -> Rounds {
        *self.0.lock()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn heartbeat_interval_restarts_after_any_round() {
        let (schedule, begin) = (HeartbeatSchedule::default(), Instant::now());
        let ms = Duration::from_millis;
        assert_eq!(schedule.time_until_due(ms(130), begin), ms(0));
        schedule.record_round(begin);
        assert_eq!(schedule.time_until_due(ms(130), begin + ms(50)), ms(80));
        schedule.record_round(begin + ms(60));
        assert_eq!(schedule.time_until_due(ms(130), begin + ms(130)), ms(60));
        assert_eq!(schedule.time_until_due(ms(130), begin + ms(190)), ms(0));
    }

    #[test]
    fn full_raft_heartbeat_is_sent_every_second() {
        let (schedule, begin) = (HeartbeatSchedule::default(), Instant::now());
        let ms = Duration::from_millis;
        schedule.record_round(begin);
        assert_eq!(
            schedule.reusable_round(begin, Some(7)),
            None,
            "no full heartbeat was sent yet"
        );
        schedule.record_full_round(begin);
        assert_eq!(
            schedule.reusable_round(begin, Some(7)),
            None,
            "the commit index was not announced yet"
        );
        schedule.record_announced(Some(7));
        let newest = begin + ms(900);
        schedule.record_round(newest);
        assert_eq!(
            schedule.reusable_round(begin + ms(950), Some(7)),
            Some(newest)
        );
        assert_eq!(
            schedule.reusable_round(begin + ms(950), Some(8)),
            None,
            "news"
        );
        assert_eq!(schedule.reusable_round(begin + ms(1_000), Some(7)), None);
    }
}
