//! Timeouts of operations on the server.

use std::time::Duration;

use tokio::time::Instant;

use crate::Error;

/// Long enough for initdb on a slow disk.
pub const INITDB: Duration = Duration::from_secs(300);
/// One statement of `observe`.
pub const OBSERVE: Duration = Duration::from_millis(500);
/// One connection attempt.
pub const CONNECT: Duration = Duration::from_millis(400);
/// A statement that changes something.
pub const STATEMENT: Duration = Duration::from_secs(10);
/// A short tool such as `pg_controldata`.
pub const SHORT_TOOL: Duration = Duration::from_secs(10);

/// Fails once `what`, which started at `begin`, has taken longer than `limit`.
pub fn check(begin: Instant, limit: Duration, what: &'static str) -> Result<(), Error> {
    if begin.elapsed() > limit {
        return Err(Error::TimedOut { what, limit });
    }
    Ok(())
}
