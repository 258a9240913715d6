//! Shows the progress of a clone: a bar on a terminal, and an occasional line otherwise.

use std::io::IsTerminal as _;
use std::time::Duration;

use cluster_proto::v1;
use tokio::time::Instant;

use crate::request::BytesBar;
use crate::units::format_bytes;

const LINE_INTERVAL: Duration = Duration::from_secs(10);

/// The progress display on stderr. Dropping it clears the bar.
#[derive(Default)]
pub(super) struct CloneProgress {
    bar: Option<BytesBar>,
    last_line: Option<Instant>,
}

impl CloneProgress {
    /// Shows what the member reports.
    pub(super) fn update(&mut self, busy: Option<&v1::Busy>) {
        let Some(done) = busy.and_then(|busy| busy.done_bytes) else {
            self.bar = None;
            return;
        };
        let total = busy.and_then(|busy| busy.total_bytes).unwrap_or(0);
        if std::io::stderr().is_terminal() {
            let bar = self.bar.get_or_insert_with(|| BytesBar::new("cloned"));
            bar.show(done, total);
        } else if self
            .last_line
            .is_none_or(|at| at.elapsed() >= LINE_INTERVAL)
        {
            self.last_line = Some(Instant::now());
            eprintln!("{}", line(done, total));
        }
    }
}

/// `total` is an estimate, and 0 if unknown.
fn line(done: u64, total: u64) -> String {
    let copied = format_bytes(done);
    if total == 0 {
        return format!("Cloning: {copied}");
    }
    let total = total.max(done);
    let percent = done.saturating_mul(100) / total;
    format!("Cloning: {copied} of {} ({percent}%)", format_bytes(total))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentage_needs_a_total_and_stops_at_100() {
        assert!(!line(5, 0).contains('%'));
        assert!(line(1 << 20, 4 << 20).ends_with("(25%)"));
        assert!(line(5, 4).ends_with("(100%)"));
    }
}
