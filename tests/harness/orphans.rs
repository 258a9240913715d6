//! Reaps orphaned processes promptly, as an init process should. Not every test machine has one
//! that does, and PostgreSQL treats a zombie postmaster as alive.
//!
//! The test's own children are not reaped. A test that runs one of the listed binaries itself must
//! use [`spawn`] or [`output`], which register the child.

use std::collections::BTreeSet;
use std::process::{Child, Command, Output, Stdio};
use std::sync::{Mutex, MutexGuard, Once, PoisonError};
use std::time::Duration;
use std::{fs, io};

use nix::sys::wait::{WaitPidFlag, waitpid};
use nix::unistd::Pid;

/// The process names that are reaped.
const ORPHANS: &[&str] = &[
    "postgres",
    "clusterd-guard",
    "initdb",
    "pg_basebackup",
    "pg_rewind",
    "pg_controldata",
    "clusterd-backup",
    "etcd",
];

/// Children that their caller waits for, by PID and start time, because PIDs are reused. Locked
/// while spawning, so that no child is reaped before it is registered.
static CHILDREN: Mutex<BTreeSet<(i32, String)>> = Mutex::new(BTreeSet::new());

fn registered_children() -> MutexGuard<'static, BTreeSet<(i32, String)>> {
    CHILDREN.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Like [`Command::spawn`], but the child is left for the caller to wait for.
pub fn spawn(command: &mut Command) -> io::Result<Child> {
    let mut own = registered_children();
    let child = command.spawn()?;
    let pid = i32::try_from(child.id()).unwrap_or_default();
    own.insert((pid, start_time(pid)));
    Ok(child)
}

/// Like [`Command::output`], but the child is not reaped as an orphan.
pub fn output(command: &mut Command) -> io::Result<Output> {
    let child = spawn(command.stdout(Stdio::piped()).stderr(Stdio::piped()))?;
    let pid = i32::try_from(child.id()).unwrap_or_default();
    let output = child.wait_with_output();
    registered_children().retain(|(own, _)| *own != pid);
    output
}

/// Makes this process a subreaper and starts reaping. Idempotent.
pub fn adopt() {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| {
        let me = rustix::process::getpid();
        if rustix::process::set_child_subreaper(Some(me)).is_ok() {
            std::thread::spawn(|| {
                loop {
                    reap_orphans();
                    std::thread::sleep(Duration::from_millis(20));
                }
            });
        }
    });
}

fn reap_orphans() {
    let own = registered_children();
    for task in fs::read_dir("/proc/self/task")
        .into_iter()
        .flatten()
        .flatten()
    {
        let children = fs::read_to_string(task.path().join("children")).unwrap_or_default();
        for pid in children
            .split_whitespace()
            .filter_map(|word| word.parse::<i32>().ok())
        {
            if is_dead_orphan(pid) && !own.contains(&(pid, start_time(pid))) {
                // The process may have been reaped meanwhile.
                let _ = waitpid(Pid::from_raw(pid), Some(WaitPidFlag::WNOHANG));
            }
        }
    }
}

/// The start time of a process, in clock ticks since boot.
fn start_time(pid: i32) -> String {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    // Field 22 of proc(5). The process name before it may contain any character.
    let after_name = stat.rsplit_once(')').map_or("", |(_, rest)| rest);
    let time = after_name.split_whitespace().nth(19);
    time.unwrap_or_default().to_owned()
}

fn is_dead_orphan(pid: i32) -> bool {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    let Some((_, rest)) = stat.split_once('(') else {
        return false;
    };
    let Some((name, rest)) = rest.rsplit_once(')') else {
        return false;
    };
    ORPHANS.contains(&name) && rest.trim_start().starts_with('Z')
}
