//! Follows the log to count the messages that the daemon reacts to, and rotates what it has read.

use std::collections::BTreeMap;
use std::io::{self, BufRead, BufReader, Read, Seek, SeekFrom};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use cluster_host::files;

use super::entry::Format;
use super::{collector_file, rotation};
use crate::ServerLog;

/// The warning for a commit that was reported to its client without a standby's acknowledgement.
const CANCELLED: &str = "canceling wait for synchronous replication";
/// The error for a prepared statement whose result columns have changed.
const STALE_PLAN: &str = "cached plan must not change result type";
/// Longer lines are read in parts.
const LINE_BYTES: u64 = 1 << 20;
/// How often a log that keeps growing is read again before it is truncated.
const CATCH_UP_SCANS: u32 = 10;

/// Read positions in the stderr file and the collector's files.
#[derive(Clone, Debug)]
pub struct LogMonitor {
    output: PathBuf,
    data_dir: PathBuf,
    output_offset: u64,
    collector: Option<(Format, PathBuf)>,
    /// By inode, because another tool may rename the collector's files.
    offsets: BTreeMap<u64, u64>,
    cancelled_waits: u64,
    stale_plans: u64,
}

impl LogMonitor {
    /// A monitor for this server's log.
    pub fn new(log: &ServerLog) -> LogMonitor {
        LogMonitor {
            output: log.output_file(),
            data_dir: log.options.data_dir.clone(),
            output_offset: 0,
            collector: None,
            offsets: BTreeMap::new(),
            cancelled_waits: 0,
            stale_plans: 0,
        }
    }

    /// The number of cancelled waits found so far.
    pub fn cancelled_waits(&self) -> u64 {
        self.cancelled_waits
    }

    /// The number of prepared statements that failed because their result columns had changed.
    pub fn stale_plans(&self) -> u64 {
        self.stale_plans
    }

    /// Advances to the end of the log. New messages are skipped unless `count` is set.
    ///
    /// # Errors
    /// A file could not be read or rotated, so the count may be too low.
    pub fn poll(&mut self, count: bool) -> io::Result<()> {
        let output = self.poll_output(count);
        self.poll_collector(count).and(output)
    }

    fn poll_output(&mut self, count: bool) -> io::Result<()> {
        let path = self.output.clone();
        self.output_offset = if count {
            self.scan(&path, Format::Stderr, self.output_offset)?
        } else {
            path.metadata().map_or(0, |file| file.len())
        };
        self.rotate_output(count, rotation::ARCHIVE_BYTES)
    }

    /// Rotates what has been read. Messages that arrive meanwhile are counted before a truncation.
    fn rotate_output(&mut self, count: bool, size: u64) -> io::Result<()> {
        let (path, end) = (self.output.clone(), self.output_offset);
        let removed = rotation::rotate(&path, end, size, || {
            let mut offset = end;
            for _ in 0..if count { CATCH_UP_SCANS } else { 0 } {
                let from = offset;
                offset = self.scan(&path, Format::Stderr, from)?;
                if offset == from {
                    break;
                }
            }
            Ok(())
        })?;
        self.output_offset -= removed;
        Ok(())
    }

    fn poll_collector(&mut self, count: bool) -> io::Result<()> {
        let previous = std::mem::replace(&mut self.collector, collector_file(&self.data_dir));
        let Some((format, current)) = self.collector.clone() else {
            return Ok(());
        };
        // Files of another format or directory hold messages that are old or already counted.
        let previous = previous
            .filter(|(old, path)| count && *old == format && path.parent() == current.parent());
        let known = self.offsets.clone();
        let files = if previous == self.collector {
            vec![current]
        } else {
            // The collector may have rotated several times since the last poll.
            let files = same_format(&current)?;
            self.offsets.clear();
            files
        };
        for path in files {
            let file = path.metadata().inspect_err(|_| self.collector = None)?;
            let mut offset = file.len();
            if previous.is_some() {
                let from = known.get(&file.ino()).copied().unwrap_or(0);
                offset = self
                    .scan(&path, format, from)
                    .inspect_err(|_| self.collector = None)?;
            }
            self.offsets.insert(file.ino(), offset);
        }
        Ok(())
    }

    /// Reads the complete lines after `from`, and returns where they end.
    fn scan(&mut self, path: &Path, format: Format, from: u64) -> io::Result<u64> {
        let mut file = cluster_host::files::open_regular(path)?;
        let end = file.metadata()?.len();
        // A file that shrank was truncated.
        let mut offset = if from > end { 0 } else { from };
        file.seek(SeekFrom::Start(offset))?;
        let mut reader = BufReader::new(file.take(end - offset));
        let mut line = Vec::new();
        loop {
            line.clear();
            let length = (&mut reader)
                .take(LINE_BYTES)
                .read_until(b'\n', &mut line)? as u64;
            if !line.ends_with(b"\n") && length < LINE_BYTES {
                return Ok(offset);
            }
            offset += length;
            let text = String::from_utf8_lossy(&line);
            let Some(entry) = format.parse(&text) else {
                continue;
            };
            let is = |severity: &str, message: &str| {
                u64::from(entry.severity == severity && entry.message.starts_with(message))
            };
            self.cancelled_waits += is("WARNING", CANCELLED);
            self.stale_plans += is("ERROR", STALE_PLAN);
        }
    }
}

/// `current` and the files beside it that have its extension.
fn same_format(current: &Path) -> io::Result<Vec<PathBuf>> {
    let mut paths = files::list(current.parent().unwrap_or(current))?;
    paths.retain(|path| path.extension() == current.extension());
    Ok(paths)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    fn monitor_of(directory: &Path) -> LogMonitor {
        LogMonitor {
            output: directory.join("stderr"),
            data_dir: directory.to_owned(),
            output_offset: 0,
            collector: None,
            offsets: BTreeMap::new(),
            cancelled_waits: 0,
            stale_plans: 0,
        }
    }

    #[test]
    fn a_wait_that_is_cancelled_during_a_rotation_is_counted_once() -> io::Result<()> {
        // A size that is not a multiple of the block size forces truncation.
        for size in [65536, 1000] {
            let directory = tempfile::tempdir()?;
            let mut monitor = monitor_of(directory.path());
            let read = "LOG:  old\n".repeat(7001);
            fs::write(&monitor.output, format!("{read}WARNING:  {CANCELLED}\n"))?;
            monitor.output_offset = read.len() as u64;
            monitor.rotate_output(true, size)?;
            monitor.poll(true)?;
            assert_eq!(monitor.cancelled_waits(), 1, "size {size}");
        }
        Ok(())
    }

    #[test]
    fn cancelled_waits_are_counted_once_across_truncation_and_rotation() -> io::Result<()> {
        let directory = tempfile::tempdir()?;
        let write = |name: &str, text: &str| fs::write(directory.path().join(name), text);
        let mut monitor = monitor_of(directory.path());
        let mut count = || monitor.poll(true).map(|()| monitor.cancelled_waits());
        let line = format!("WARNING:  {CANCELLED}\n");
        write(
            "stderr",
            &format!("{line}LOG:  {line}{line}{}", line.trim_end()),
        )?;
        assert_eq!((count()?, count()?), (2, 2));
        write("stderr", &line)?;
        write("a.log", &line)?;
        write("current_logfiles", "stderr a.log\n")?;
        assert_eq!(count()?, 3, "the collector's existing messages are old");
        for name in ["a.log", "b.log", "c.log"] {
            write(name, &line.repeat(2))?;
        }
        write("current_logfiles", "stderr c.log\n")?;
        assert_eq!((count()?, count()?), (8, 8));
        Ok(())
    }
}
