//! Changes the CPU priority of PostgreSQL's processes.
//!
//! Every PostgreSQL process starts its own session. If the kernel groups sessions for scheduling
//! (autogroups), a nice value counts only within the session, so the group's value is set as well.

use std::fs::OpenOptions;
use std::io::{self, Write as _};

use nix::unistd::getsid;
use rustix::process::{Pid, setpriority_process};

use crate::sys;

/// The nice value of a process that clients wait for. It outweighs about 30 backends, but still
/// leaves the daemon a quarter of a CPU that both need.
pub const RAISED_NICE: i32 = -15;

/// Gives a process [`RAISED_NICE`]. Its future children do not inherit it.
///
/// # Errors
///
/// The process has exited, or this one lacks the privilege.
pub fn raise(pid: i32) -> io::Result<()> {
    sys::reset_priority_on_fork(pid)?;
    set(pid, RAISED_NICE)
}

/// Sets the nice value of a process, and of its autogroup if it leads its session.
///
/// # Errors
///
/// The process has exited, or this one lacks the privilege. `WouldBlock` means that the kernel's
/// rate limit for autogroups applied, and only the process was changed.
pub fn set(pid: i32, niceness: i32) -> io::Result<()> {
    let process = Pid::from_raw(pid).ok_or(io::ErrorKind::InvalidInput)?;
    setpriority_process(Some(process), niceness)?;
    set_autogroup(pid, niceness)
}

/// Sets the nice value of a process's autogroup if it leads its session. Otherwise the group could
/// include a terminal's other processes.
///
/// # Errors
///
/// As for [`set`].
pub fn set_autogroup(pid: i32, niceness: i32) -> io::Result<()> {
    // In a PID namespace the session id is 0 if the session began outside.
    let process = nix::unistd::Pid::from_raw(pid);
    if getsid(Some(process))? != process {
        return Ok(());
    }
    let path = format!("/proc/{pid}/autogroup");
    match OpenOptions::new().write(true).open(path) {
        // The kernel was built without autogroups.
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        file => file?.write_all(niceness.to_string().as_bytes()),
    }
}
