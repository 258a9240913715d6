//! The waits whose end fails an operation. They allow for a busy host, because slow is not dead.

use std::time::Duration;

/// For a committed command to be applied on this member.
pub const APPLY: Duration = Duration::from_secs(5);
/// For a file, a tool or another process on this host.
pub const LOCAL: Duration = Duration::from_secs(10);
