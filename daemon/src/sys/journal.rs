//! The stderr log writer, which passes each event's level to journald as its priority.

use std::io;

use clusterd_guard::journal::{self, Priority};
use tracing::{Level, Metadata};
use tracing_subscriber::fmt::MakeWriter;

/// Makes a [`PriorityWriter`] for each event.
pub(super) struct Stderr;

/// Writes lines to stderr at one priority.
pub(super) struct PriorityWriter(Priority);

impl MakeWriter<'_> for Stderr {
    type Writer = PriorityWriter;

    fn make_writer(&self) -> PriorityWriter {
        PriorityWriter(Priority::Info)
    }

    fn make_writer_for(&self, event: &Metadata<'_>) -> PriorityWriter {
        PriorityWriter(priority(*event.level()))
    }
}

impl io::Write for PriorityWriter {
    /// One call is one line: the layer writes each event whole.
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        journal::write(self.0, line).map(|()| line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn priority(level: Level) -> Priority {
    match level {
        Level::ERROR => Priority::Error,
        Level::WARN => Priority::Warning,
        Level::INFO => Priority::Info,
        _ => Priority::Debug,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn levels_map_to_syslog_priorities() {
        let levels = [
            Level::ERROR,
            Level::WARN,
            Level::INFO,
            Level::DEBUG,
            Level::TRACE,
        ];
        assert_eq!(levels.map(|level| priority(level) as u8), [3, 4, 6, 7, 7]);
    }
}
