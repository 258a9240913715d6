//! The guard's log: plain lines on stderr, with wall time and boot time.
//!
//! stderr is a file or the journal. A write to either can hang, so nothing is logged
//! between the deadline and the kill.

use std::fmt::Arguments;

use crate::clock;
use crate::journal::{self, Priority};

/// Writes one log line. A write error is ignored, because there is nowhere to report it.
pub fn line(priority: Priority, text: Arguments<'_>) {
    let now = clock::boottime();
    let written = format!(
        "{} boot={}.{:06} {text}\n",
        clock::wall_text(),
        now.as_secs(),
        now.subsec_micros()
    );
    let _ = journal::write(priority, written.as_bytes());
}

/// Formats and writes one log line. The first argument may name a [`Priority`]; the default is `Info`.
#[macro_export]
macro_rules! log_line {
    ($priority:ident, $($part:tt)*) => {
        $crate::log::line($crate::journal::Priority::$priority, format_args!($($part)*))
    };
    ($($part:tt)*) => {
        $crate::log::line($crate::journal::Priority::Info, format_args!($($part)*))
    };
}
