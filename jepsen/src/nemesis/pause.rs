//! Suspends and resumes processes.

use std::time::Duration;

use anyhow::Result;
use cluster_tests::cluster::member::{is_stopped, signal};
use cluster_tests::{Member, wait_until};
use nix::sys::signal::Signal;

use super::{Fault, kill};

/// Suspends the target and waits until it has stopped.
///
/// # Errors
/// The process is not running.
pub fn begin(fault: Fault, member: &Member) -> Result<()> {
    let pid = match fault {
        Fault::FreezeHost => return member.host.freeze(),
        Fault::FreezePostgres => return member.stop_postgres(),
        Fault::FreezeReplication => kill::replication_pid(member)?,
        Fault::FreezePostmaster => member.postmaster_pid()?,
        Fault::FreezeStartup => member.postgres_process("startup")?,
        Fault::FreezeCheckpointer => member.postgres_process("checkpointer")?,
        Fault::PauseGuard => member.guard_pid()?,
        _ => member.daemon_pid()?,
    };
    signal(pid, Signal::SIGSTOP)?;
    let description = format!("{fault:?} of {}", member.name);
    wait_until(&description, Duration::from_secs(2), || {
        if is_stopped(pid) {
            Ok(())
        } else {
            Err("the process is still running".to_owned())
        }
    })
}

/// Resumes all processes of a member.
///
/// # Errors
/// The member's cgroup no longer exists.
pub fn end(member: &Member) -> Result<()> {
    member.host.thaw()?;
    member.continue_postgres();
    for pid in [member.daemon_pid(), member.guard_pid()]
        .into_iter()
        .flatten()
    {
        // The process may have just exited.
        let _ = signal(pid, Signal::SIGCONT);
    }
    Ok(())
}
