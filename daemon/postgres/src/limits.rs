//! Timeouts of operations on the server.

use std::time::Duration;

use tokio::time::Instant;

use crate::Error;

/// Long enough for initdb on a slow disk.
pub const INITDB: Duration = Duration::from_secs(300);
/// One statement of `observe`.
pub const OBSERVE: Duration = Duration::from_millis(500);
/// How long the session of `observe` may be silent before it is replaced.
pub const LATE: Duration = Duration::from_millis(1500);
/// A reply that the caller does without if it is late.
pub const PROMPT: Duration = Duration::from_millis(400);
/// A login, which takes seconds on a busy host.
pub const LOGIN: Duration = STATEMENT;
/// A statement whose result is needed.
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
