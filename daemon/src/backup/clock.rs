//! The wall clock for the timestamps of backups and reports.

use std::time::{SystemTime, UNIX_EPOCH};

/// The current Unix time in milliseconds, rounded up so that a completion time is never too early.
pub fn now_unix_ms() -> i64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH);
    since.map_or(0, |since| i64::try_from(since.as_millis() + 1).unwrap_or(0))
}
