//! Kills PostgreSQL processes at an exact point, by stepping them with `ptrace`.
//!
//! The process stops at each system call, where the test can inspect the disk and kill it. No
//! library has to be injected into PostgreSQL.

use std::path::Path;
use std::sync::mpsc::{Receiver, Sender};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use nix::sys::ptrace;
use nix::sys::signal::Signal;
use nix::sys::wait::{WaitPidFlag, WaitStatus, waitpid};
use nix::unistd::Pid;

use crate::place::LIMIT;

/// Kills `pid` at the first system call entry or exit at which `is_time` returns true.
pub fn kill_when(pid: i32, mut is_time: impl FnMut() -> bool) -> Result<()> {
    let stopped = stop_when(pid, |_| Ok(is_time()))?;
    // The process is killed while stopped, so it executes nothing more.
    nix::sys::signal::kill(stopped, Signal::SIGKILL).context("kill the process")
}

/// Stops `pid` just before it sends SIGHUP to `to`, reports that on `held`, and resumes it on `go`.
#[cfg(target_arch = "x86_64")]
pub fn hold_before_signal(pid: i32, to: i32, held: &Sender<()>, go: &Receiver<()>) -> Result<()> {
    const KILL: u64 = 62;
    let stopped = stop_when(pid, |pid| {
        let registers = ptrace::getregs(pid).context("read the registers")?;
        let is_to = i32::try_from(registers.rdi).is_ok_and(|target| target == to);
        Ok(registers.orig_rax == KILL && is_to && registers.rsi == Signal::SIGHUP as u64)
    })?;
    held.send(()).context("report that the process is stopped")?;
    go.recv_timeout(LIMIT).context("wait for the signal to resume")?;
    ptrace::detach(stopped, None).context("detach from the process")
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
        ensure!(begin.elapsed() < LIMIT, "timed out waiting for the condition");
        ptrace::syscall(pid, pending.take()).context("resume the process")?;
    }
}

/// Waits until `tool` runs on this data directory and returns its pid.
pub fn wait_for_tool(tool: &str, data_dir: &Path) -> Result<i32> {
    let begin = Instant::now();
    let dir = data_dir.display().to_string();
    loop {
        for entry in Path::new("/proc").read_dir()?.flatten() {
            let cmdline = std::fs::read(entry.path().join("cmdline")).unwrap_or_default();
            let cmdline = String::from_utf8_lossy(&cmdline).into_owned();
            let program = cmdline.split('\0').next().unwrap_or_default();
            if program.ends_with(tool)
                && cmdline.contains(&dir)
                && let Some(pid) = entry.file_name().to_str().and_then(|name| name.parse().ok())
            {
                return Ok(pid);
            }
        }
        ensure!(begin.elapsed() < LIMIT, "{tool} never ran");
        std::thread::sleep(Duration::from_millis(1));
    }
}
