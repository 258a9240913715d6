//! A minimal init for containers: runs the daemon as a child of PID 1 and reaps orphans.
//!
//! An orphaned process is reparented to PID 1 and remains a zombie until PID 1 waits for it.

use std::process::{Command, ExitCode};
use std::time::Duration;

use anyhow::Context;
use cluster_host::process;
use nix::errno::Errno;
use nix::sys::signal::{SigSet, Signal, kill};
use nix::sys::wait::{WaitPidFlag, WaitStatus, waitpid};
use nix::unistd::{Pid, getpid, getppid};

/// `yes` or `no`: whether a signal that stops the daemon also stops PostgreSQL.
const STOP_VARIABLE: &str = "CLUSTERD_STOP_POSTGRES";
/// The beginnings of the names of inits that exit with their first child.
const SMALL_INITS: [&str; 5] = [
    "tini",
    "docker-init",
    "podman-init",
    "catatonit",
    "dumb-init",
];
/// Orphans get ten seconds to exit.
const ORPHAN_POLLS: u32 = 500;
const ORPHAN_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Signals forwarded to the daemon.
const FORWARDED_SIGNALS: [Signal; 6] = [
    Signal::SIGTERM,
    Signal::SIGINT,
    Signal::SIGHUP,
    Signal::SIGQUIT,
    Signal::SIGUSR1,
    Signal::SIGUSR2,
];

/// Whether this process is PID 1.
pub fn is_needed() -> bool {
    std::process::id() == 1
}

/// Whether PostgreSQL would be killed when the daemon exits.
pub(super) fn ends_container() -> bool {
    match std::env::var(STOP_VARIABLE).as_deref() {
        Ok("yes") => return true,
        Ok("no") => return false,
        Ok(value) => tracing::warn!(value, "ignored {STOP_VARIABLE}, which must be yes or no"),
        Err(_) => {}
    }
    let init = std::fs::read_to_string("/proc/1/comm").unwrap_or_default();
    // An init also inherits a daemon that was started in the background, and outlives that one.
    getppid().as_raw() == 1
        && SMALL_INITS.iter().any(|name| init.starts_with(name))
        && process::children(1).is_ok_and(|all| all.first() == Some(&getpid().as_raw()))
}

fn handled_signals() -> SigSet {
    let mut signals = SigSet::empty();
    signals.add(Signal::SIGCHLD);
    signals.extend(FORWARDED_SIGNALS);
    signals
}

/// Undoes the signal mask that the daemon inherits from [`run`]. Call it before any thread starts.
pub fn unblock_signals() {
    // This fails only for an invalid argument.
    let _ = handled_signals().thread_unblock();
}

/// Runs the same command line as a child and returns its exit code.
///
/// # Errors
/// The child could not be started.
pub fn run() -> anyhow::Result<ExitCode> {
    let signals = handled_signals();
    // Blocked signals are not lost between two waits.
    signals.thread_block().context("could not block signals")?;
    let mut args = std::env::args_os();
    let argv0 = args.next().context("the command line is empty")?;
    let program = std::env::current_exe().unwrap_or_else(|_| argv0.into());
    let child = Command::new(program)
        .args(args)
        .env(STOP_VARIABLE, "yes")
        .spawn()
        .context("could not start clusterd as a child of PID 1")?;
    let child =
        Pid::from_raw(i32::try_from(child.id()).context("child process id is out of range")?);
    loop {
        match signals.wait().context("could not wait for a signal")? {
            Signal::SIGCHLD => {
                if let Some(code) = reap(child)? {
                    stop_orphans();
                    return Ok(ExitCode::from(code));
                }
            }
            // The child may have just exited.
            other => drop(kill(child, other)),
        }
    }
}

/// Stops the guard, which shuts down a server that the daemon has left running. The kernel kills
/// whatever remains when PID 1 exits.
fn stop_orphans() {
    // The `/proc` of another namespace has other process IDs.
    if !std::fs::read_link("/proc/self").is_ok_and(|own| own.as_os_str() == "1") {
        return;
    }
    for orphan in process::children(1).unwrap_or_default() {
        let _ = kill(Pid::from_raw(orphan), Signal::SIGTERM);
    }
    for _ in 0..ORPHAN_POLLS {
        if waitpid(None, Some(WaitPidFlag::WNOHANG)) == Err(Errno::ECHILD) {
            return;
        }
        std::thread::sleep(ORPHAN_POLL_INTERVAL);
    }
}

/// Reaps all exited children. Returns the daemon's exit code if it is among them.
fn reap(daemon: Pid) -> anyhow::Result<Option<u8>> {
    let mut code = None;
    loop {
        let ended = match waitpid(None, Some(WaitPidFlag::WNOHANG)) {
            Ok(WaitStatus::StillAlive) | Err(Errno::ECHILD) => return Ok(code),
            Ok(ended) => ended,
            Err(Errno::EINTR) => continue,
            Err(error) => return Err(error).context("could not wait for child processes"),
        };
        match ended {
            WaitStatus::Exited(pid, status) if pid == daemon => {
                code = Some(u8::try_from(status).unwrap_or(1));
            }
            // The shell convention: 128 plus the signal number.
            WaitStatus::Signaled(pid, signal, _) if pid == daemon => {
                code = Some(u8::try_from(128 + signal as i32).unwrap_or(1));
            }
            _ => {}
        }
    }
}
