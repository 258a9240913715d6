//! Kills process trees without a cgroup.
//!
//! The guard and PostgreSQL run in their own sessions, so a process group does not cover them. The
//! demo is a subreaper instead: everything that it starts remains its descendant.

use std::collections::BTreeSet;
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use clusterd_guard::processes::{self, Depth, DirectoryId, Process};
use nix::sys::wait::{WaitPidFlag, WaitStatus, waitpid};
use nix::unistd::Pid;
use tokio::time::Instant;

const KILL_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Becomes a subreaper. Returns the children inherited from a shell, which are not the demo's.
pub fn adopt_orphans() -> Result<Vec<i32>> {
    nix::sys::prctl::set_child_subreaper(true).context("could not become a child subreaper")?;
    let children = scan(&[])?.into_iter().filter(is_child);
    Ok(children.map(|process| process.pid).collect())
}

pub fn is_child(process: &Process) -> bool {
    process.parent == Pid::this().as_raw()
}

/// Reaps the children that have exited. PostgreSQL takes a zombie postmaster for a running one.
pub fn reap() {
    let next = || waitpid(None::<Pid>, Some(WaitPidFlag::WNOHANG));
    while next().is_ok_and(|status| status != WaitStatus::StillAlive) {}
}

/// Kills the processes that `is_root` selects and their descendants, and waits until they are gone.
/// `is_postgres_in_data_dir` refers to `directories`.
pub fn kill_trees(directories: &[DirectoryId], is_root: impl Fn(&Process) -> bool) -> Result<()> {
    let deadline = Instant::now() + KILL_TIMEOUT;
    // Stop all of them first, so that none can fork, or react to the death of another.
    let mut stopped: Vec<Process> = Vec::new();
    loop {
        let mut found = trees(scan(directories)?, &is_root);
        found.retain(|process| stopped.iter().all(|known| known.pid != process.pid));
        if found.is_empty() || Instant::now() >= deadline {
            break;
        }
        found.iter().for_each(Process::stop);
        stopped.append(&mut found);
    }
    stopped.iter().for_each(Process::kill);
    // A restored copy is not a descendant, so another process reaps it.
    let remains = |process: &&Process| {
        processes::start_time(process.pid) == Some(process.start_time)
            && !(process.is_postgres_in_data_dir && processes::has_ended(process.pid))
    };
    loop {
        reap();
        let left: Vec<i32> = stopped
            .iter()
            .filter(remains)
            .map(|left| left.pid)
            .collect();
        if left.is_empty() {
            break;
        }
        ensure!(
            Instant::now() < deadline,
            "could not kill the processes {left:?}"
        );
        std::thread::sleep(POLL_INTERVAL);
    }
    remove_segments(&stopped);
    Ok(())
}

fn scan(directories: &[DirectoryId]) -> Result<Vec<Process>> {
    processes::scan(directories, Depth::All).context("could not list the processes in /proc")
}

fn trees(mut all: Vec<Process>, is_root: impl Fn(&Process) -> bool) -> Vec<Process> {
    let mut selected = BTreeSet::new();
    loop {
        let before = selected.len();
        for process in &all {
            if is_root(process) || selected.contains(&process.parent) {
                selected.insert(process.pid);
            }
        }
        if selected.len() == before {
            all.retain(|process| selected.contains(&process.pid));
            return all;
        }
    }
}

/// Removes the System V segment that each killed postmaster leaves. It has a few bytes, so a
/// failure is ignored.
fn remove_segments(killed: &[Process]) {
    let table = std::fs::read_to_string("/proc/sysvipc/shm").unwrap_or_default();
    for id in segments_of(&table, killed) {
        let mut ipcrm = Command::new("ipcrm");
        let _ = ipcrm.args(["-m", id]).stderr(Stdio::null()).status();
    }
}

/// The IDs of the small segments that one of `creators` has created.
fn segments_of<'a>(table: &'a str, creators: &[Process]) -> Vec<&'a str> {
    let mut ids = Vec::new();
    for line in table.lines() {
        let columns: Vec<&str> = line.split_whitespace().collect();
        if let [_key, id, _mode, size, creator, ..] = columns[..]
            && size.parse::<u64>().is_ok_and(|bytes| bytes < 1024)
            && creators
                .iter()
                .any(|known| creator.parse() == Ok(known.pid))
        {
            ids.push(id);
        }
    }
    ids
}

#[cfg(test)]
mod tests {
    use super::*;

    fn process(pid: i32, parent: i32) -> Process {
        Process {
            pid,
            parent,
            session: pid,
            start_time: 0,
            state: 'S',
            is_postgres_in_data_dir: false,
        }
    }

    #[test]
    fn a_tree_has_all_descendants_and_nothing_else() {
        let all = [(3, 9), (9, 7), (7, 1), (8, 1)].map(|(pid, parent)| process(pid, parent));
        let tree = trees(all.to_vec(), |process| process.pid == 7);
        assert_eq!(tree, all[..3]);
    }

    #[test]
    fn only_the_segments_of_killed_servers_are_removed() {
        let table = "key shmid perms size cpid lpid\n\
                     1 10 600 56 7 7\n2 11 600 56 8 7\n3 12 600 1048576 7 7\n";
        assert_eq!(segments_of(table, &[process(7, 1)]), ["10"]);
    }
}
