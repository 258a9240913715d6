//! Starts the guard process, and kills PostgreSQL's processes if the guard has died.

use std::io;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use clusterd_guard::cgroup;
use clusterd_guard::clock;
use clusterd_guard::connection::GuardConnection;
use clusterd_guard::links;
use clusterd_guard::mutants;
use clusterd_guard::privileges::Account;
use clusterd_guard::protocol::Hello;
use clusterd_guard::sys;

use super::Error;

/// How a guard is started.
#[derive(Debug, Clone)]
pub struct GuardOptions {
    /// The guard's executable; by default `clusterd-guard` in the daemon's directory.
    pub program: Option<PathBuf>,
    /// Its socket; the directory must exist.
    pub socket: PathBuf,
    /// The data directory it guards; need not exist yet.
    pub data_dir: PathBuf,
    /// This member's durable record, which the guard uses to recognize an unmanaged server.
    pub member_record: PathBuf,
    /// User PostgreSQL runs as; needed when the guard is to be root.
    pub user: Option<String>,
    /// `auto`, `none` or the path of a parent cgroup.
    pub cgroup: String,
    /// SCHED_FIFO priority, 0 for none.
    pub realtime_priority: u8,
    /// Watchdog device and its timeout in seconds (0: the device's own).
    pub watchdog: Option<(PathBuf, u32)>,
    /// Log file, appended to.
    pub log: PathBuf,
    /// Startup timeout. The guard first kills any processes left by its predecessor.
    pub limit: Duration,
}

/// Connects to the guard on the socket, or starts one in a new session (as root, if that is the
/// saved user id) and waits until it answers.
///
/// # Errors
/// The guard could not be started, exited, or did not answer in time.
pub async fn spawn_guard(options: &GuardOptions) -> Result<Hello, Error> {
    if let Some(hello) = try_hello(&options.socket).await {
        return Ok(hello);
    }
    let mut child = start(options)?;
    let end = clock::boottime() + options.limit;
    loop {
        if let Some(hello) = try_hello(&options.socket).await {
            return Ok(hello);
        }
        if let Ok(Some(status)) = child.try_wait() {
            // Another guard may have started first and taken the lock.
            return try_hello(&options.socket)
                .await
                .ok_or_else(|| Error::Ended {
                    status,
                    log: options.log.clone(),
                });
        }
        if clock::boottime() > end {
            return Err(Error::TimedOut {
                limit: options.limit,
            });
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

fn start(options: &GuardOptions) -> Result<tokio::process::Child, Error> {
    let program = match &options.program {
        Some(program) => program.clone(),
        None => default_guard_path()?,
    };
    // The guard reports an unknown user itself.
    let user = options.user.as_deref();
    let user = user.and_then(|name| Account::by_name(name).ok());
    let mut append = std::fs::File::options();
    append.create(true).append(true);
    let log =
        links::open(&options.log, &mut append, user.as_ref()).map_err(|source| Error::Start {
            operation: "open",
            path: options.log.clone(),
            source,
        })?;
    let mut command = tokio::process::Command::new(&program);
    command
        .arg("--socket")
        .arg(&options.socket)
        .arg("--data-dir")
        .arg(&options.data_dir)
        .arg("--member-record")
        .arg(&options.member_record)
        .arg("--cgroup")
        .arg(&options.cgroup)
        .arg("--realtime-priority")
        .arg(options.realtime_priority.to_string())
        // The guard must not inherit the daemon's environment, especially its systemd socket.
        .env_clear()
        .envs(mutants::guard_env())
        .current_dir("/")
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(log);
    if let Some(user) = &options.user {
        command.arg("--user").arg(user);
    }
    if let Some((device, seconds)) = &options.watchdog {
        command
            .arg("--watchdog")
            .arg(device)
            .arg("--watchdog-timeout")
            .arg(seconds.to_string());
    }
    sys::own_session_as_root(command.as_std_mut());
    // Dropping the child does not kill it; the runtime reaps it if it exits first.
    command.spawn().map_err(|source| Error::Start {
        operation: "start",
        path: program,
        source,
    })
}

fn default_guard_path() -> Result<PathBuf, Error> {
    let executable = std::env::current_exe().map_err(|source| Error::Start {
        operation: "find",
        path: "the clusterd executable".into(),
        source,
    })?;
    Ok(executable.with_file_name("clusterd-guard"))
}

/// Attempts one handshake with a short timeout; `None` if no guard answers.
async fn try_hello(socket: &Path) -> Option<Hello> {
    let socket = socket.to_owned();
    let handshake = tokio::task::spawn_blocking(move || {
        GuardConnection::connect(&socket, Duration::from_secs(1))
            .ok()?
            .hello()
            .ok()
    });
    handshake.await.ok().flatten()
}

/// Kills every process in a cgroup left by the guard. Returns whether the kernel reported the
/// cgroup empty within `limit`. Blocks.
///
/// # Errors
/// The cgroup could not be killed. One that does not exist counts as empty.
pub fn kill_cgroup(group: &Path, limit: Duration) -> io::Result<bool> {
    let end = clock::boottime() + limit;
    loop {
        match cgroup::kill(group) {
            Ok(()) => {}
            Err(error) if error.kind() == io::ErrorKind::NotFound && !group.exists() => {
                return Ok(true);
            }
            Err(error) => return Err(error),
        }
        let events = std::fs::read_to_string(group.join("cgroup.events"))?;
        if events.lines().any(|line| line == "populated 0") {
            return Ok(true);
        }
        if clock::boottime() >= end {
            return Ok(false);
        }
        std::thread::sleep(Duration::from_millis(1));
    }
}
