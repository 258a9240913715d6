//! Command-line parsing and validation. All problems are reported at once, with exit code 2.

use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::{CommandFactory as _, Parser};
use nix::unistd::Uid;

use crate::cgroup;
use crate::privileges::Account;

/// The unvalidated command line.
#[derive(Debug, Parser)]
#[command(
    name = "clusterd-guard",
    version,
    about = "Run PostgreSQL as a child process and kill it before its lease expires"
)]
struct RawArguments {
    /// Listen on this Unix socket; its directory must exist.
    #[arg(long, value_name = "PATH")]
    socket: Option<PathBuf>,
    /// Supervise this PostgreSQL data directory; it need not exist yet.
    #[arg(long, value_name = "PATH")]
    data_dir: Option<PathBuf>,
    /// Run PostgreSQL as this user, who may also use the socket; required when started as root.
    #[arg(long, value_name = "NAME")]
    user: Option<String>,
    /// Create the control group below the guard's own (auto), below this directory, or not at all
    /// (none).
    #[arg(long, value_name = "auto|none|PATH", default_value = "auto")]
    cgroup: String,
    /// Run with this SCHED_FIFO priority, from 1 to 99; 0 disables real-time scheduling.
    #[arg(long, value_name = "N", default_value = "10")]
    realtime_priority: String,
    /// Read the daemon's member record (member.json in its state directory) from this path. While
    /// it records no data directory, wait for a PostgreSQL server running there instead of killing
    /// it.
    #[arg(long, value_name = "PATH")]
    member_record: Option<PathBuf>,
    /// Use this watchdog device, which is opened and fed only while a lease is valid.
    #[arg(long, value_name = "PATH")]
    watchdog: Option<PathBuf>,
    /// Set the watchdog device's timeout, in seconds; 0 keeps the current timeout.
    #[arg(long, value_name = "SECONDS", default_value = "0")]
    watchdog_timeout: String,
    /// On SIGTERM, wait this many seconds for PostgreSQL's fast shutdown before requesting an
    /// immediate one.
    #[arg(long, value_name = "SECONDS", default_value = "50")]
    stop_timeout: String,
}

/// Where to create the control group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CgroupChoice {
    /// Below the guard's own group if possible; otherwise use none.
    Auto,
    /// Use no control group.
    None,
    /// Below this directory. A failure is fatal.
    Below(PathBuf),
}

/// The validated command line.
#[derive(Debug, Clone)]
pub struct Arguments {
    /// Absolute path of the socket.
    pub socket: PathBuf,
    /// Absolute path of the data directory, with symbolic links resolved.
    pub data_dir: PathBuf,
    /// The account that PostgreSQL runs as and that may use the socket.
    pub account: Account,
    /// Where to create the control group.
    pub cgroup: CgroupChoice,
    /// The SCHED_FIFO priority, or 0 to disable real-time scheduling.
    pub realtime_priority: i32,
    /// Path of the daemon's member record.
    pub member_record: Option<PathBuf>,
    /// Watchdog device.
    pub watchdog: Option<PathBuf>,
    /// The watchdog timeout in seconds, or 0 to keep the device's current timeout.
    pub watchdog_timeout: i32,
    /// How long a fast shutdown may take after SIGTERM.
    pub stop_timeout: Duration,
}

/// The definition of the command line, from which the man page and completions are generated.
pub fn command() -> clap::Command {
    RawArguments::command()
}

/// Parses and validates the process's command line.
///
/// # Errors
///
/// Returns one message per invalid argument.
pub fn read() -> Result<Arguments, Vec<String>> {
    check(RawArguments::parse())
}

fn check(raw: RawArguments) -> Result<Arguments, Vec<String>> {
    let mut problems = Vec::new();
    let socket = require(raw.socket, "--socket", &mut problems);
    if !socket.is_empty() && !socket.parent().is_some_and(Path::is_dir) {
        problems.push("--socket: its directory does not exist (create it first)".to_owned());
    }
    let data_dir = require(raw.data_dir, "--data-dir", &mut problems);
    let account = account(raw.user.as_deref(), &mut problems);
    let cgroup = match raw.cgroup.as_str() {
        "auto" => CgroupChoice::Auto,
        "none" => CgroupChoice::None,
        path => CgroupChoice::Below(path.into()),
    };
    if let CgroupChoice::Below(path) = &cgroup
        && !(path.is_absolute() && cgroup::is_group(path))
    {
        problems.push(format!(
            "--cgroup: {} is not a cgroup v2 directory (use auto or none instead)",
            path.display()
        ));
    }
    let realtime_priority = number(
        &raw.realtime_priority,
        99,
        "--realtime-priority",
        &mut problems,
    );
    let watchdog_timeout = number(
        &raw.watchdog_timeout,
        3_600,
        "--watchdog-timeout",
        &mut problems,
    );
    let stop_timeout = number(&raw.stop_timeout, 86_400, "--stop-timeout", &mut problems);
    match account {
        Some(account) if problems.is_empty() => Ok(Arguments {
            data_dir: resolve_links(&data_dir),
            socket,
            account,
            cgroup,
            realtime_priority,
            member_record: raw.member_record,
            watchdog: raw.watchdog,
            watchdog_timeout,
            stop_timeout: Duration::from_secs(stop_timeout.unsigned_abs().into()),
        }),
        Some(_) | None => Err(problems),
    }
}

fn require(path: Option<PathBuf>, name: &str, problems: &mut Vec<String>) -> PathBuf {
    let path = path.unwrap_or_default();
    if path.is_empty() {
        problems.push(format!("{name}: missing"));
    } else if !path.is_absolute() {
        problems.push(format!(
            "{name}: {} is not an absolute path",
            path.display()
        ));
    }
    path
}

fn number(text: &str, max: i32, name: &str, problems: &mut Vec<String>) -> i32 {
    match text.parse() {
        Ok(number) if (0..=max).contains(&number) => number,
        Ok(_) | Err(_) => {
            problems.push(format!("{name}: {text} is not a number from 0 to {max}"));
            0
        }
    }
}

fn account(name: Option<&str>, problems: &mut Vec<String>) -> Option<Account> {
    let is_root = Uid::effective().is_root();
    let found = match name {
        Some(name) => Account::by_name(name),
        None => Account::current(),
    };
    match found {
        Err(error) => problems.push(format!("--user: {error}")),
        Ok(account) if account.uid.is_root() => {
            problems.push(
                "--user: PostgreSQL cannot run as root (specify an unprivileged user)".to_owned(),
            );
        }
        Ok(account) if !is_root && account.uid != Uid::effective() => problems.push(format!(
            "--user: only root can run PostgreSQL as {} (start the guard as that user)",
            account.name
        )),
        Ok(account) => return Some(account),
    }
    None
}

/// Canonicalizes the path, so that one directory always maps to the same control group name.
fn resolve_links(path: &Path) -> PathBuf {
    match (
        path.canonicalize(),
        path.parent().map(Path::canonicalize),
        path.file_name(),
    ) {
        (Ok(canonical), _, _) => canonical,
        (Err(_), Some(Ok(parent)), Some(name)) => parent.join(name),
        (Err(_), _, _) => path.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_problems_are_reported_at_once() {
        let raw = RawArguments::parse_from([
            "clusterd-guard",
            "--socket=relative",
            "--user=no-such-user-here",
            "--cgroup=/proc",
            "--realtime-priority=100",
            "--watchdog-timeout=x",
        ]);
        let problems = check(raw).expect_err("all arguments are invalid");
        for name in [
            "--socket",
            "--data-dir",
            "--user",
            "--cgroup",
            "--realtime",
            "--watchdog-t",
        ] {
            assert!(
                problems.iter().any(|problem| problem.starts_with(name)),
                "{name}: {problems:?}"
            );
        }
    }
}
