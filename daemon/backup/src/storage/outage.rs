//! Tracks an outage of an object store across requests, and tells the operator about it.

use std::io::Write as _;
use std::time::Duration;

use cluster_core::base::progress::format_duration;
use cluster_core::base::terminal;
use cluster_host::clock::millis;
use parking_lot::Mutex;
use tokio::time::Instant;

const NOTICE_INTERVAL: Duration = Duration::from_secs(30);

/// The deadline is common to all requests. Otherwise each step of the clean-up after a failure would
/// wait for as long again.
#[derive(Debug)]
pub(super) struct Outage {
    limit: Duration,
    times: Mutex<Times>,
}

#[derive(Debug, Default)]
struct Times {
    began: Option<Instant>,
    noticed: Option<Instant>,
}

impl Outage {
    pub fn new(limit: Duration) -> Outage {
        Outage {
            limit,
            times: Mutex::default(),
        }
    }

    /// Records an answer from the store.
    pub fn end(&self) {
        self.times.lock().began = None;
    }

    /// Records a transient failure. Returns whether to try again.
    pub fn failed(&self, cause: &str) -> bool {
        let mut times = self.times.lock();
        let now = Instant::now();
        let Some(left) = self
            .limit
            .checked_sub(now - *times.began.get_or_insert(now))
        else {
            return false;
        };
        if times.noticed.is_none_or(|at| now - at >= NOTICE_INTERVAL) {
            times.noticed = Some(now);
            let _ = writeln!(
                std::io::stderr(),
                "warning: the repository is unavailable; retrying for up to {}: {}",
                format_duration(millis(left)),
                terminal::escape(&cause.replace('\n', " "))
            );
        }
        true
    }
}
