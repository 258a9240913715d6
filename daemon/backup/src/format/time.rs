//! Formats a point in time. `cluster_host::time` parses one.

use jiff::Timestamp;

/// Formats Unix milliseconds as an RFC 3339 timestamp.
pub fn format_time(unix_ms: i64) -> String {
    Timestamp::from_millisecond(unix_ms).map_or_else(|_| unix_ms.to_string(), |at| at.to_string())
}
