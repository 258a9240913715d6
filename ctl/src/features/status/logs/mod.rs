//! `logs`: shows the log of the PostgreSQL server on this host.
//!
//! It reads the files directly, so it works while the daemon is down. With `--member`,
//! `diagnostics` asks that member's daemon instead.

mod file;

use std::io;
use std::ops::ControlFlow;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clusterd_guard::privileges::{self, Account};
use nix::unistd::{Uid, User};
use serde_json::json;

use super::args::Logs;
use crate::exit::{CliError, ExitKind};
use crate::host::debian_tools::STDERR_FILE;
use crate::local_daemon::{CONFIG, DaemonConfig};
use crate::options::Format;
use crate::output::{Report, write_chunk};
use file::LogFile;

/// The file in the data directory that lists the files of the logging collector.
const CURRENT_LOGFILES: &str = "current_logfiles";
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Prints the end of the log and, with `--follow`, whatever is added to it.
///
/// # Errors
/// This host has no PostgreSQL, or the configuration or the log cannot be read.
pub async fn run(args: &Logs, format: Format) -> Result<(), CliError> {
    let location = Location::find(args.config.as_deref().unwrap_or(Path::new(CONFIG)))?;
    become_owner_of(&location.state_dir)?;
    let mut log = Log::open(location, args.lines)?;
    if !args.follow {
        return report(&log.take_lines(true)).write(format);
    }
    if format == Format::Tsv && write_chunk("line\n")?.is_break() {
        return Ok(());
    }
    while write_lines(&log.take_lines(false), format)?.is_continue() {
        if !log.read_more()? {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
    Ok(())
}

pub(super) fn report(lines: &[String]) -> Report {
    let rows = std::iter::once("line").chain(lines.iter().map(String::as_str));
    Report {
        human: lines.iter().map(|line| format!("{line}\n")).collect(),
        data: lines.iter().map(|line| json!({ "line": line })).collect(),
        rows: rows.map(|line| vec![line.to_owned()]).collect(),
    }
}

/// An endless stream cannot be a single document, so each line is one.
fn write_lines(lines: &[String], format: Format) -> Result<ControlFlow<()>, CliError> {
    let encode = |line: &String| match format {
        Format::Table => format!("{line}\n"),
        Format::Json => format!("{}\n", json!({ "line": line })),
        Format::Yaml => format!("---\nline: {}\n", json!(line)),
        Format::Tsv => format!("{}\n", line.replace(['\t', '\r'], " ")),
    };
    write_chunk(&lines.iter().map(encode).collect::<String>())
}

/// PostgreSQL's user controls which files are read, so root reads them with that user's rights.
fn become_owner_of(state_dir: &Path) -> Result<(), CliError> {
    let metadata = state_dir.metadata().map_err(read_error(state_dir))?;
    let owner = Uid::from_raw(metadata.uid());
    if !Uid::effective().is_root() || owner.is_root() {
        return Ok(());
    }
    let user = User::from_uid(owner).map_err(CliError::unexpected)?;
    let name = user.map_or_else(|| owner.to_string(), |user| user.name);
    let account = Account::by_name(&name).map_err(CliError::unexpected)?;
    privileges::drop_to(&account).map_err(CliError::unexpected)
}

fn read_error(path: &Path) -> impl FnOnce(io::Error) -> CliError {
    move |error| {
        let (kind, hint) = match error.kind() {
            io::ErrorKind::PermissionDenied => (
                ExitKind::NotAllowed,
                "; run this as root or as PostgreSQL's user",
            ),
            io::ErrorKind::NotFound => (
                ExitKind::Refused,
                "; has clusterd started PostgreSQL on this host? See `journalctl -u clusterd`",
            ),
            _ => (ExitKind::Unexpected, ""),
        };
        let text = format!("could not read {}: {error}{hint}", path.display());
        CliError::new(kind, text)
    }
}

/// The directories that lead to the log.
struct Location {
    state_dir: PathBuf,
    data_dir: PathBuf,
}

impl Location {
    fn find(path: &Path) -> Result<Self, CliError> {
        let config = DaemonConfig::read(path).map_err(|error| {
            if error.kind() == io::ErrorKind::PermissionDenied {
                let text = format!(
                    "could not read {}: {error}; run this as root",
                    path.display()
                );
                return CliError::new(ExitKind::NotAllowed, text);
            }
            let text = format!(
                "could not read {}: {error}; run this on a database host, or pass --config",
                path.display()
            );
            CliError::new(ExitKind::Usage, text)
        })?;
        if config.text(&["kind"]) == Some("witness") {
            let text = "this member is a witness and has no PostgreSQL; for the daemon's log, run \
                        `journalctl -u clusterd`";
            return Err(CliError::new(ExitKind::Refused, text));
        }
        let data_dir = config.text(&["postgres", "data_dir"]).ok_or_else(|| {
            let text = format!("{} does not set postgres.data_dir", path.display());
            CliError::new(ExitKind::Usage, text)
        })?;
        Ok(Self {
            state_dir: config.state_dir().to_owned(),
            data_dir: data_dir.into(),
        })
    }

    /// One of the files of the logging collector, if it is on. Each receives every message.
    fn collector_file(&self) -> Result<Option<PathBuf>, CliError> {
        let list = self.data_dir.join(CURRENT_LOGFILES);
        let text = match std::fs::read_to_string(&list) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            read => read.map_err(read_error(&list))?,
        };
        let entry = text.lines().next().and_then(|line| line.split_once(' '));
        Ok(entry.map(|(_destination, path)| self.data_dir.join(path)))
    }
}

/// The server's stderr and the collector's file. A server with a collector begins in the former.
struct Log {
    location: Location,
    stderr: LogFile,
    collector: Option<LogFile>,
    /// The last lines of files that are no longer read.
    finished: Vec<String>,
}

impl Log {
    /// Reads the last `count` lines of the file that has the newest messages.
    fn open(location: Location, count: usize) -> Result<Self, CliError> {
        let open = |path: &Path, count: usize| {
            let file = LogFile::open(path);
            file.and_then(|mut file| file.read_last(count).map(|()| file))
                .map_err(read_error(path))
        };
        let stderr_path = location.state_dir.join(STDERR_FILE);
        // The list outlives the server, and its files may have been removed since.
        let listed = location.collector_file()?;
        let listed = listed.filter(|path| path.try_exists().unwrap_or(true));
        let (stderr, collector) = match listed {
            Some(path) => (open(&stderr_path, 0)?, Some(open(&path, count)?)),
            None => (open(&stderr_path, count)?, None),
        };
        Ok(Self {
            location,
            stderr,
            collector,
            finished: Vec::new(),
        })
    }

    fn take_lines(&mut self, is_final: bool) -> Vec<String> {
        let mut lines = std::mem::take(&mut self.finished);
        for file in std::iter::once(&mut self.stderr).chain(&mut self.collector) {
            lines.extend(file.take_lines(is_final));
        }
        lines
    }

    /// Returns false if there is nothing new.
    fn read_more(&mut self) -> Result<bool, CliError> {
        // Find the current files first, so that a previous one is complete when its end is read.
        let stderr_path = self.location.state_dir.join(STDERR_FILE);
        let has_new_stderr = self.stderr.is_replaced_by(&stderr_path);
        let new_collector = self.location.collector_file()?.filter(|path| {
            let current = self.collector.as_ref();
            current.map_or_else(|| path.exists(), |file| file.is_replaced_by(path))
        });
        let mut has_read = false;
        for file in std::iter::once(&mut self.stderr).chain(&mut self.collector) {
            has_read |= file.read_more().map_err(|error| {
                CliError::unexpected(format!("could not read PostgreSQL's log: {error}"))
            })?;
        }
        if has_read || (!has_new_stderr && new_collector.is_none()) {
            return Ok(has_read);
        }
        self.finished = self.take_lines(true);
        if has_new_stderr {
            self.stderr = LogFile::open(&stderr_path).map_err(read_error(&stderr_path))?;
        }
        if let Some(path) = new_collector {
            self.collector = Some(LogFile::open(&path).map_err(read_error(&path))?);
        }
        Ok(true)
    }
}

#[cfg(test)]
mod tests;
