//! Kills PostgreSQL processes at an exact point, by stepping them with `ptrace`.
//!
//! The process stops at each system call, where the test can inspect the disk and kill it. No
//! library has to be injected into PostgreSQL.

use std::fs::{self, Permissions};
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::Path;
use std::sync::mpsc::{Receiver, Sender};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use nix::sys::ptrace;
use nix::sys::signal::Signal;
use nix::sys::wait::{WaitPidFlag, WaitStatus, waitpid};
use nix::unistd::Pid;
use tempfile::TempDir;
use tokio::task::JoinHandle;

use crate::place::LIMIT;

/// A `HeldTool` writes its PID to this file if it exists, and waits until it is removed.
const HOLD: &str = "hold";

/// A thread that traces a process. Its result must be awaited.
type Tracer = JoinHandle<Result<()>>;

/// Kills `pid` at the first system call at which `is_time` returns true. Returns once attached.
pub async fn kill_when(pid: i32, mut is_time: impl FnMut() -> bool + Send + 'static) -> Tracer {
    trace(pid, move |_| Ok(is_time()), kill).await
}

/// Stops `pid` just before it sends SIGHUP to `to`, reports that on `held`, and resumes it on `go`.
/// Returns once attached.
pub async fn hold_before_signal(pid: i32, to: i32, held: Sender<()>, go: Receiver<()>) -> Tracer {
    let wanted = format!("{} {to:#x} {:#x} ", nix::libc::SYS_kill, nix::libc::SIGHUP);
    let is_time = move |pid| {
        let call = std::fs::read_to_string(format!("/proc/{pid}/syscall"));
        Ok(call.context("read the system call")?.starts_with(&wanted))
    };
    let hold = move |stopped| {
        held.send(())
            .context("report that the process is stopped")?;
        go.recv_timeout(LIMIT)
            .context("wait for the signal to resume")?;
        ptrace::detach(stopped, None).context("detach from the process")
    };
    trace(pid, is_time, hold).await
}

/// Stops `pid` when `is_time` returns true, and then calls `action`. Returns only after attaching,
/// so that what the caller does next cannot overtake the tracer.
async fn trace(
    pid: i32,
    mut is_time: impl FnMut(Pid) -> Result<bool> + Send + 'static,
    action: impl FnOnce(Pid) -> Result<()> + Send + 'static,
) -> Tracer {
    let (attaching, attached) = tokio::sync::oneshot::channel::<()>();
    let tracer = tokio::task::spawn_blocking(move || {
        let mut attaching = Some(attaching);
        action(stop_when(pid, |pid| {
            attaching.take();
            is_time(pid)
        })?)
    });
    // The channel closes at the first stop, or on an error, which the tracer's result reports.
    let _ = attached.await;
    tracer
}

/// Kills a stopped process, which therefore executes nothing more.
fn kill(stopped: Pid) -> Result<()> {
    nix::sys::signal::kill(stopped, Signal::SIGKILL).context("kill the process")
}

/// Steps a process through its system calls until `is_time` returns true, and leaves it stopped.
/// Runs on one thread, because only the thread that attached can resume it.
fn stop_when(pid: i32, mut is_time: impl FnMut(Pid) -> Result<bool>) -> Result<Pid> {
    let pid = Pid::from_raw(pid);
    ptrace::attach(pid).context("attach to the process")?;
    let begin = Instant::now();
    let mut pending = None;
    loop {
        match waitpid(pid, Some(WaitPidFlag::__WALL)).context("wait for the process")? {
            WaitStatus::Exited(..) | WaitStatus::Signaled(..) => {
                bail!("the process exited before the condition was met")
            }
            WaitStatus::Stopped(_, Signal::SIGSTOP | Signal::SIGTRAP) => {}
            WaitStatus::Stopped(_, signal) => pending = Some(signal),
            _ => {}
        }
        // Deliver a pending signal first, because detaching here would discard it.
        if pending.is_none() && is_time(pid)? {
            return Ok(pid);
        }
        ensure!(
            begin.elapsed() < LIMIT,
            "timed out waiting for the condition"
        );
        ptrace::syscall(pid, pending.take()).context("resume the process")?;
    }
}

/// A `bin` directory in which one tool can be held at its start. Without that, a short run could end
/// before the test has attached to it.
pub struct HeldTool {
    directory: TempDir,
}

impl HeldTool {
    /// Mirrors `bin`. Only a run of `tool` whose arguments contain `argument` can be held.
    pub fn new(bin: &Path, tool: &str, argument: &str) -> Result<HeldTool> {
        let directory = tempfile::tempdir()?;
        fs::set_permissions(&directory, Permissions::from_mode(0o755))?;
        for entry in bin.read_dir()? {
            let entry = entry?;
            if entry.file_name() != tool {
                symlink(entry.path(), directory.path().join(entry.file_name()))?;
            }
        }
        let script = format!(
            "#!/bin/sh\n\
             hold='{}'\n\
             case \"$*\" in *{argument}*)\n\
             [ -e \"$hold\" ] && echo $$ >\"$hold\"\n\
             while [ -e \"$hold\" ]; do sleep 0.01; done;;\n\
             esac\n\
             exec '{}' \"$@\"\n",
            directory.path().join(HOLD).display(),
            bin.join(tool).display(),
        );
        let wrapper = directory.path().join(tool);
        fs::write(&wrapper, script)?;
        fs::set_permissions(&wrapper, Permissions::from_mode(0o755))?;
        Ok(HeldTool { directory })
    }

    /// The directory to use instead of `bin`.
    pub fn bin(&self) -> &Path {
        self.directory.path()
    }

    /// Kills the tool's next run at the first system call at which `is_time` returns true.
    pub fn kill_next_run(
        &self,
        mut is_time: impl FnMut() -> bool + Send + 'static,
    ) -> Result<Tracer> {
        let hold = self.bin().join(HOLD);
        fs::write(&hold, "")?;
        // The tool runs as another user.
        fs::set_permissions(&hold, Permissions::from_mode(0o666))?;
        Ok(tokio::task::spawn_blocking(move || {
            let release = || drop(fs::remove_file(&hold));
            let stopped = wait_until_held(&hold).and_then(|pid| {
                stop_when(pid, |_| {
                    // The first call comes after attaching.
                    release();
                    Ok(is_time())
                })
            });
            // After an error, too, or the test would wait for the tool instead of reporting it.
            release();
            let stopped = stopped?;
            kill(stopped)?;
            // The parent learns of the exit only after the tracer.
            waitpid(stopped, Some(WaitPidFlag::__WALL)).context("reap the process")?;
            Ok(())
        }))
    }
}

/// Returns the PID that a held tool has written to `hold`.
fn wait_until_held(hold: &Path) -> Result<i32> {
    let begin = Instant::now();
    loop {
        if let Some(pid) = fs::read_to_string(hold)?.strip_suffix('\n') {
            return Ok(pid.parse()?);
        }
        ensure!(begin.elapsed() < LIMIT, "the tool never ran");
        std::thread::sleep(Duration::from_millis(10));
    }
}
