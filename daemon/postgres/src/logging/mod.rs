//! PostgreSQL's server log: its location, the cause of a failure, and rotation.
//!
//! The guard redirects the server's stderr to one file. With `logging_collector`, the log moves to
//! the files named in `current_logfiles` partway through startup. Functions that are not `async` block.

mod cause;
mod entry;
mod monitor;
mod rotation;

use std::fs::{self, OpenOptions};
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::{DataDir, Error, Owner, PostgresOptions, Sessions, StateDir, durable_file, limits};

pub(crate) use cause::cause_in_stderr;
use entry::{Entry, Format};
pub use monitor::LogMonitor;

/// The file the guard appends PostgreSQL's output to.
const OUTPUT: &str = "postgresql.log";

/// Written to the stderr file before each start, so that an older error is never blamed for it.
const START_MARKER: &str = "-- clusterd: new server process --\n";
/// Lists the collector's open files. It outlives the server.
const CURRENT_LOGFILES: &str = "current_logfiles";
/// How much of the end of a log is searched for the cause of a failure, or sent to an operator.
const TAIL_BYTES: u64 = 256 << 10;

/// Whether every session's warnings reach a file, in English.
const WARNINGS_ARE_READABLE: &str = "SELECT (current_setting('log_destination') ~* 'stderr|csvlog|jsonlog') \
  AND NOT EXISTS (SELECT FROM (SELECT unnest(setconfig) FROM pg_db_role_setting \
      UNION ALL SELECT name || '=' || setting FROM pg_settings WHERE name = 'log_min_messages') AS s(item) \
    WHERE item ~* '^(lc_messages=(?!$|c$|c[.]|posix$|en_)|log_min_messages=(error|log|fatal|panic))')";

/// The end of the server's log, which can contain rows and secrets.
pub struct LogTail {
    /// The newest lines.
    pub text: String,
    /// Whether earlier lines were left out for their size.
    pub is_cut: bool,
}

impl LogTail {
    /// Reads the end of `path`, and of its newest archive if the file is short.
    fn read(path: &Path) -> Result<LogTail, Error> {
        let is_full = |text: &str| text.len() as u64 >= TAIL_BYTES;
        let mut text = tail(path).map_err(Error::file("read", path))?;
        if !is_full(&text) {
            text.insert_str(0, &tail(&rotation::archive(path, 1)).unwrap_or_default());
        }
        let is_cut = is_full(&text);
        if is_cut {
            // The first line may be a fragment, in which a secret would not be recognized.
            text = text.split_once('\n').unwrap_or_default().1.to_owned();
        }
        Ok(LogTail { text, is_cut })
    }
}

/// The server's log files.
#[derive(Clone)]
pub struct ServerLog {
    options: Arc<PostgresOptions>,
    owner: Owner,
    state_dir: StateDir,
    data: DataDir,
}

impl ServerLog {
    pub(crate) fn new(
        options: &Arc<PostgresOptions>,
        owner: Owner,
        state_dir: &StateDir,
        data: &DataDir,
    ) -> Self {
        Self {
            options: Arc::clone(options),
            owner,
            state_dir: state_dir.clone(),
            data: data.clone(),
        }
    }

    /// Marks the beginning of a new server's output.
    pub(crate) fn prepare(&self) -> Result<(), Error> {
        let path = self.output_file();
        let mut file = OpenOptions::new()
            .append(true)
            .create(true)
            .mode(0o600)
            .open(&path)
            .and_then(|file| self.owner.chown(&path).map(|()| file))
            .map_err(Error::file("open", &path))?;
        // Neither is worth failing a start for: both only make a later error message more precise.
        let _ = file.write_all(START_MARKER.as_bytes());
        let _ = fs::remove_file(self.data.join(CURRENT_LOGFILES));
        Ok(())
    }

    /// The error that ended the most recently started server, such as `FATAL:  could not ...`.
    /// `None` if the log does not show one.
    pub fn failure_cause(&self) -> Option<String> {
        cause::find(&self.latest_entries())
    }

    /// The newest error of the WAL receiver since it last began to stream.
    pub fn receiver_error(&self) -> Option<String> {
        cause::of_receiver(&self.latest_entries())
    }

    /// Like [`ServerLog::failure_cause`], but only if other parameters could avoid the error.
    pub(crate) fn parameter_failure(&self) -> Option<String> {
        cause::of_parameters(&self.latest_entries())
    }

    /// The file that holds the newest messages.
    pub(crate) fn log_file(&self) -> PathBuf {
        collector_file(&self.options.data_dir).map_or_else(|| self.output_file(), |(_, path)| path)
    }

    /// The end of the file that holds the newest messages.
    ///
    /// # Errors
    /// The file cannot be read.
    pub async fn recent(&self) -> Result<LogTail, Error> {
        let log = self.clone();
        let read = move || {
            // The collector's list outlives the server, and its files may have been removed since.
            let listed = Some(log.log_file()).filter(|path| path.exists());
            LogTail::read(&listed.unwrap_or_else(|| log.output_file()))
        };
        durable_file::blocking(read).await?
    }

    /// The last entries of the most recently started server.
    fn latest_entries(&self) -> Vec<Entry> {
        let output = self.output_file();
        let files = [rotation::archive(&output, 1), output];
        let text: String = files.iter().flat_map(|path| tail(path)).collect();
        let latest = text.rsplit(START_MARKER).next().unwrap_or_default();
        let mut entries = Format::Stderr.entries(latest);
        if let Some((format, path)) = collector_file(&self.options.data_dir) {
            // The collector appends to an existing file of the same name.
            let mut collected = format.entries(&tail(&path).unwrap_or_default());
            let is_start = |entry: &Entry| entry.message.starts_with("starting PostgreSQL");
            let start = collected.iter().rposition(is_start).unwrap_or(0);
            entries.extend(collected.drain(start..));
        }
        entries
    }

    /// The file that receives PostgreSQL's stdout and stderr.
    pub fn output_file(&self) -> std::path::PathBuf {
        self.state_dir.join(OUTPUT)
    }

    /// Appends to `summary` the server's last fatal error, if it logged one, and the path of its
    /// log.
    pub fn describe_exit(&self, summary: &str) -> String {
        let output = self.log_file();
        match self.failure_cause() {
            Some(line) => format!("{summary}: {line} (see {})", output.display()),
            None => format!("{summary}; see {}", output.display()),
        }
    }
}

impl Sessions {
    /// Whether [`LogMonitor`] can see the warnings of all sessions.
    ///
    /// # Errors
    /// The server does not respond.
    pub async fn warnings_are_readable(&self) -> Result<bool, Error> {
        let row = self.query_one(limits::STATEMENT, WARNINGS_ARE_READABLE, &[]);
        Ok(row.await?.get(0))
    }
}

/// One of the files that the collector writes. Each of them receives every message.
fn collector_file(data_dir: &Path) -> Option<(Format, PathBuf)> {
    let text = fs::read_to_string(data_dir.join(CURRENT_LOGFILES)).ok()?;
    let (destination, path) = text.lines().next()?.split_once(' ')?;
    Some((Format::of_destination(destination)?, data_dir.join(path)))
}

/// Whether a value of `log_destination` includes a file.
pub(crate) fn includes_file(log_destination: &str) -> bool {
    let mut destinations = log_destination.split(',');
    destinations.any(|name| Format::of_destination(name).is_some())
}

/// Messages are in the encoding of their database, so a log need not be UTF-8.
fn tail(path: &Path) -> io::Result<String> {
    let mut file = cluster_host::files::open_regular(path)?;
    let start = file.metadata()?.len().saturating_sub(TAIL_BYTES);
    file.seek(SeekFrom::Start(start))?;
    let mut bytes = Vec::new();
    file.take(TAIL_BYTES).read_to_end(&mut bytes)?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_tail_spans_a_rotation_and_is_bounded_in_whole_lines() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join(OUTPUT);
        fs::write(rotation::archive(&path, 1), "old\n").unwrap();
        fs::write(&path, "new\n").unwrap();
        let short = LogTail::read(&path).unwrap();
        assert_eq!((short.text.as_str(), short.is_cut), ("old\nnew\n", false));
        fs::write(&path, "a line\n".repeat(100_000)).unwrap();
        let long = LogTail::read(&path).unwrap();
        assert!(long.is_cut && long.text.len() as u64 <= TAIL_BYTES);
        assert!(long.text.lines().all(|line| line == "a line"));
    }
}
