//! Reads the verdict, which is the claim under test.

use std::time::{Duration, Instant};

use anyhow::Result;

use super::site::{MEMBERS, Site};
use crate::status::Status;

/// The time within which a difference must show, and a problem must clear.
pub const LIMIT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(400);

/// The last status of a wait.
pub struct Watched {
    pub status: Status,
    /// When the condition began to hold; `None` if it did not within the limit.
    pub after: Option<Duration>,
}

/// Polls a member until `condition` has held for `steady`. It must begin to hold within `limit`.
pub fn watch(
    site: &Site,
    member: usize,
    limit: Duration,
    steady: Duration,
    condition: impl Fn(&Status) -> bool,
) -> Result<Watched> {
    let started = Instant::now();
    let mut after = None;
    loop {
        let now = started.elapsed();
        let status = Status::read(&site.hosts[member]);
        let holds = status.as_ref().is_ok_and(&condition);
        if let Ok(status) = &status
            && !holds
            && status.has_problem("slot-unusable")
            && let Ok(primary) = status.primary(&MEMBERS)
        {
            // A consumer retries after an error.
            let _ = site.consume_slots(primary);
        }
        after = holds
            .then(|| after.unwrap_or(now))
            .filter(|after| *after <= limit);
        if now >= after.map_or(limit, |after| after + steady) {
            return Ok(Watched {
                status: status?,
                after,
            });
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}
