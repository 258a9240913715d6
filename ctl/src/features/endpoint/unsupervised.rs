//! Starts and stops a member's PgBouncer on a host without systemd. The daemon repeats its request
//! when PgBouncer has exited.

use std::fs::File;
use std::io::{self, Write as _};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use cluster_pooler::config::MAIN_FILE;
use cluster_pooler::services::DIRECTORY;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::exit::{CliError, ExitKind};
use crate::host::{files, pgbouncer, process, refused};

/// Together they equal the `TimeoutStopSec` of `clusterd-pooler.service`.
const STOP_POLLS: u32 = 150;
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// PgBouncer holds a lock on this file, so a process ID that has been reused is never signaled.
fn pid_file() -> PathBuf {
    Path::new(DIRECTORY).join("pgbouncer.pid")
}

fn running() -> Option<Pid> {
    let is_held = File::open(pid_file()).ok()?.try_lock().is_err();
    let pid = files::read(&pid_file()).ok()??.parse().ok()?;
    is_held.then(|| Pid::from_raw(pid))
}

/// Waits for other requests. Only root could create the directory.
pub(super) fn lock() -> Result<File, CliError> {
    let locked = File::open(DIRECTORY).and_then(|file| file.lock().map(|()| file));
    locked.map_err(|cause| {
        refused(format!(
            "could not lock {DIRECTORY} ({cause}); without systemd, create it for PostgreSQL's user \
             with `install -d -m 0700 -o postgres {DIRECTORY}`"
        ))
    })
}

/// Starts PgBouncer unless it runs. It outlives the daemon, and logs to the daemon's stderr.
pub(super) fn start(port: u16) -> Result<(), CliError> {
    if running().is_some() {
        return Ok(());
    }
    pgbouncer::check_version()?;
    pgbouncer::check_port(port)?;
    let spawn = || -> io::Result<()> {
        let mut file = File::create(pid_file())?;
        file.lock()?;
        let child = process::command("pgbouncer")
            .arg(Path::new(DIRECTORY).join(MAIN_FILE))
            .stdin(file.try_clone()?)
            .stdout(Stdio::null())
            .process_group(0)
            .spawn()?;
        write!(file, "{}", child.id())
    };
    spawn().map_err(|cause| CliError::unexpected(format!("could not start PgBouncer: {cause}")))
}

/// Lets running transactions finish, and kills PgBouncer if that takes too long.
pub(super) fn stop() -> Result<(), CliError> {
    for signal in [Signal::SIGINT, Signal::SIGKILL] {
        if let Some(pid) = running() {
            // It may have just exited.
            let _ = kill(pid, signal);
        }
        for _ in 0..STOP_POLLS {
            if running().is_none() {
                return Ok(());
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    }
    Err(CliError::new(ExitKind::Failed, "PgBouncer has not exited"))
}
