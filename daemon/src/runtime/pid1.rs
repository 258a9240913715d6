//! A minimal init for containers: runs the daemon as a child of PID 1 and reaps orphans.
//!
//! An orphaned process is reparented to PID 1 and remains a zombie until PID 1 waits for it.

use std::process::{Command, ExitCode};

use anyhow::Context;
use nix::errno::Errno;
use nix::sys::signal::{SigSet, Signal, kill};
use nix::sys::wait::{WaitPidFlag, WaitStatus, waitpid};
use nix::unistd::Pid;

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

/// Runs the same command line as a child and returns its exit code.
///
/// # Errors
/// The child could not be started.
pub fn run() -> anyhow::Result<ExitCode> {
    let mut signals = SigSet::empty();
    signals.add(Signal::SIGCHLD);
    signals.extend(FORWARDED_SIGNALS);
    // Blocked signals are not lost between two waits. The child starts with an empty mask.
    signals.thread_block().context("could not block signals")?;
    let mut args = std::env::args_os();
    let argv0 = args.next().context("the command line is empty")?;
    let program = std::env::current_exe().unwrap_or_else(|_| argv0.into());
    let child = Command::new(program)
        .args(args)
        .spawn()
        .context("could not start clusterd as a child of PID 1")?;
    let child =
        Pid::from_raw(i32::try_from(child.id()).context("child process id is out of range")?);
    loop {
        match signals.wait().context("could not wait for a signal")? {
            Signal::SIGCHLD => {
                if let Some(code) = reap(child)? {
                    return Ok(ExitCode::from(code));
                }
            }
            // The child may have just exited.
            other => drop(kill(child, other)),
        }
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
