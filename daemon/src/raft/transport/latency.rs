//! The recent round-trip time to the other members.
//!
//! Raft's timers assume prompt replies. Hosts that are short of CPU time reply late, and would depose
//! every leader and abandon every election. The timers are therefore extended by the measured delay.

use std::time::Duration;

use cluster_core::features::failover::callers::ROUND_TRIP_LIMIT;
use parking_lot::Mutex;
use tokio::time::Instant;

/// A follower measures only while it has no leader, so its estimate has to expire.
const LIFETIME: Duration = Duration::from_secs(60);

/// A moving average, and when it was updated.
#[derive(Debug, Default)]
pub struct Latency(Mutex<Option<(Duration, Instant)>>);

impl Latency {
    /// Records the reply to a message that was sent at `sent`.
    pub fn record(&self, sent: Instant) {
        let average = (self.average() * 3 + sent.elapsed().min(ROUND_TRIP_LIMIT)) / 4;
        *self.0.lock() = Some((average, Instant::now()));
    }

    /// The time to add to a timer that waits for another member.
    pub fn allowance(&self) -> Duration {
        self.average() * 2
    }

    fn average(&self) -> Duration {
        let known = *self.0.lock();
        known
            .filter(|(_, at)| at.elapsed() < LIFETIME)
            .map_or(Duration::ZERO, |(average, _)| average)
    }
}
