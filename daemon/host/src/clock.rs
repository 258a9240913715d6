//! The wall clock, for timestamps. It can jump, so timeouts and the lease never use it.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// The time since the Unix epoch, or zero if the clock is set before it.
pub fn wall_clock() -> Duration {
    let since = SystemTime::now().duration_since(UNIX_EPOCH);
    since.unwrap_or_default()
}

/// The current Unix time in milliseconds.
pub fn now_unix_ms() -> u64 {
    millis(wall_clock())
}

/// [`now_unix_ms`] in the type that a backup repository stores.
pub fn now_signed_ms() -> i64 {
    i64::try_from(now_unix_ms()).unwrap_or(i64::MAX)
}

/// Converts to whole milliseconds, saturating at `u64::MAX`.
pub fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
