//! The guard's log: plain lines on stderr, with wall time and boot time.
//!
//! stderr is a file, so a write never waits for a reader. Its disk can still hang, so nothing is
//! logged between the deadline and the kill.

use std::fmt::Arguments;
use std::io::Write;

use crate::clock;

/// Writes one log line. A write error is ignored, because there is nowhere to report it.
pub fn line(text: Arguments<'_>) {
    let now = clock::boottime();
    let written = format!(
        "{} boot={}.{:06} {text}\n",
        clock::wall_text(),
        now.as_secs(),
        now.subsec_micros()
    );
    let _ = std::io::stderr().write_all(written.as_bytes());
}

/// Formats and writes one log line.
#[macro_export]
macro_rules! log_line {
    ($($part:tt)*) => { $crate::log::line(format_args!($($part)*)) };
}
