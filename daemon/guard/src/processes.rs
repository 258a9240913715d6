//! Reads processes, their parents and their working directories from `/proc`.
//!
//! A PostgreSQL process is identified by the *device and inode* of its working directory, because a
//! path can be renamed and a pid file can be stale. The lookup uses only cached attributes
//! (`STATX_DONT_SYNC`), so an unresponsive network file system cannot block the guard.

use std::collections::HashMap;
use std::fs;
use std::io;
use std::path::Path;

use rustix::fs::{AtFlags, CWD, StatxFlags, makedev, statx};
use rustix::io::Errno;
use rustix::process::{
    Pid, PidfdFlags, Signal, kill_process, pidfd_open, pidfd_send_signal, setpriority_process,
};

/// Identifies a directory by device and inode.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct DirectoryId {
    /// The device number.
    pub dev: u64,
    /// The inode number.
    pub ino: u64,
}

impl DirectoryId {
    /// Identifies the directory that `path` currently resolves to.
    ///
    /// # Errors
    ///
    /// The path does not exist or is not accessible.
    pub fn of(path: &Path) -> io::Result<Self> {
        let stat = statx(
            CWD,
            path,
            AtFlags::STATX_DONT_SYNC,
            StatxFlags::INO | StatxFlags::TYPE,
        )?;
        Ok(Self {
            dev: makedev(stat.stx_dev_major, stat.stx_dev_minor),
            ino: stat.stx_ino,
        })
    }
}

/// One process that is not a zombie.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Process {
    /// The process id.
    pub pid: i32,
    /// The parent's process id.
    pub parent: i32,
    /// The session id.
    pub session: i32,
    /// Field 22 of `/proc/PID/stat`. Together with the pid it identifies a process uniquely.
    pub start_time: u64,
    /// The state character from `/proc/PID/stat`.
    pub state: char,
    /// Whether this is a PostgreSQL server process whose working directory is one of the scanned
    /// ones.
    pub is_postgres_in_data_dir: bool,
}

impl Process {
    /// Sends SIGKILL to this process, and never to a later one that reuses its pid.
    pub fn kill(&self) {
        self.send(Signal::KILL);
        boost_priority(self.pid);
    }

    /// Sends SIGSTOP to this process, and never to a later one that reuses its pid.
    pub fn stop(&self) {
        self.send(Signal::STOP);
    }

    /// Undoes [`Process::stop`].
    pub fn resume(&self) {
        self.send(Signal::CONT);
    }

    /// Whether the process is stopped, and so cannot fork.
    pub fn is_stopped(&self) -> bool {
        matches!(self.state, 'T' | 't')
    }

    fn send(&self, signal: Signal) {
        let Some(pid) = Pid::from_raw(self.pid) else {
            return;
        };
        // Open the pidfd before comparing start times, so that pid reuse cannot redirect the
        // signal.
        let handle = pidfd_open(pid, PidfdFlags::empty());
        if start_time(self.pid) != Some(self.start_time) {
            return;
        }
        match handle.and_then(|handle| pidfd_send_signal(handle, signal)) {
            // The process may already be gone. The next scan will show that.
            Ok(()) | Err(Errno::SRCH) => {}
            // A pidfd needs Linux 5.3. Pids are assigned in a cycle, so this one can have been
            // reused only if the whole range was used up since the comparison.
            Err(_) => {
                let _ = kill_process(pid, signal);
            }
        }
    }
}

/// Sends SIGKILL to a process in the guard's control group. A process that is already gone is
/// ignored.
pub fn kill_pid(pid: i32) {
    if let Some(pid) = Pid::from_raw(pid) {
        let _ = kill_process(pid, Signal::KILL);
    }
}

/// Sends SIGSTOP to processes in the guard's control group, and returns those that were not stopped
/// already.
///
/// When a frozen host resumes, its backends run until the signal arrives. So nothing is read from
/// `/proc` before the last signal, and the newest processes, which serve the clients, come first.
pub fn stop_all(pids: &[i32]) -> Vec<Process> {
    for pid in pids.iter().rev().copied().filter_map(Pid::from_raw) {
        let _ = kill_process(pid, Signal::STOP);
    }
    // A process takes the signal before it stops. If it was stopped already, the signal stays pending.
    let was_stopped = |process: &Process| process.is_stopped() && has_pending_stop(process.pid);
    let found = pids.iter().copied().filter_map(read);
    found.filter(|process| !was_stopped(process)).collect()
}

fn has_pending_stop(pid: i32) -> bool {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
    let mask = status.lines().find_map(|line| line.strip_prefix("ShdPnd:"));
    let mask = mask.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok());
    mask.is_some_and(|mask| mask & 1 << (Signal::STOP.as_raw() - 1) != 0)
}

/// Gives a killed process the highest priority, so that its exit can be verified promptly on a busy
/// machine. Best effort.
pub fn boost_priority(pid: i32) {
    // Not `priority::set`: changing an autogroup takes a global lock, which must not delay a kill.
    if let Some(pid) = Pid::from_raw(pid) {
        let _ = setpriority_process(Some(pid), -20);
    }
}

/// Reads one process. Returns `None` if it is gone or a zombie.
pub fn read(pid: i32) -> Option<Process> {
    let text = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    let process = parse_stat(&text)?;
    (!matches!(process.state, 'Z' | 'X')).then_some(process)
}

/// Whether the process can never run user code again: it is gone, or the kernel is only cleaning up
/// after it. Cleanup is slow with much shared memory (measured: 24 ms for 128 MB).
pub fn has_ended(pid: i32) -> bool {
    let text = fs::read_to_string(format!("/proc/{pid}/stat"));
    text.ok()
        .is_none_or(|text| is_exiting(&text).unwrap_or(true))
}

/// Start time of a process, zombies included.
pub fn start_time(pid: i32) -> Option<u64> {
    let text = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    Some(parse_stat(&text)?.start_time)
}

/// How much of `/proc` to read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Depth {
    /// Only processes whose working directory is one of the given directories.
    InDirectories,
    /// Every process, with its parent.
    All,
}

/// Lists all processes, or only the PostgreSQL processes in `directories`. Processes that exit
/// during the scan are omitted.
///
/// # Errors
///
/// `/proc` could not be listed.
pub fn scan(directories: &[DirectoryId], depth: Depth) -> io::Result<Vec<Process>> {
    let mut found = Vec::new();
    for entry in fs::read_dir("/proc")? {
        let name = entry?.file_name();
        let Some(pid) = name.to_str().and_then(|text| text.parse::<i32>().ok()) else {
            continue;
        };
        let matches = has_cwd_in(pid, directories);
        if !matches && depth == Depth::InDirectories {
            continue;
        }
        if let Some(mut process) = read(pid) {
            process.is_postgres_in_data_dir = matches && runs_postgres(pid);
            if process.is_postgres_in_data_dir || depth == Depth::All {
                found.push(process);
            }
        }
    }
    Ok(found)
}

fn has_cwd_in(pid: i32, directories: &[DirectoryId]) -> bool {
    !directories.is_empty()
        && DirectoryId::of(Path::new(&format!("/proc/{pid}/cwd")))
            .is_ok_and(|identity| directories.contains(&identity))
}

/// Checks the executable's name, or the command name if the executable is not accessible.
fn runs_postgres(pid: i32) -> bool {
    let name = fs::read_link(format!("/proc/{pid}/exe"))
        .ok()
        .and_then(|path| Some(path.file_name()?.to_string_lossy().into_owned()))
        .or_else(|| fs::read_to_string(format!("/proc/{pid}/comm")).ok());
    name.is_some_and(|name| {
        let name = name.trim_end().trim_end_matches(" (deleted)");
        name == "postgres" || name == "postmaster"
    })
}

/// The command in parentheses may itself contain spaces and parentheses: split at the last one.
fn parse_stat(text: &str) -> Option<Process> {
    let (pid, rest) = text.split_once(' ')?;
    let fields: Vec<&str> = rest.rsplit_once(')')?.1.split_whitespace().collect();
    Some(Process {
        pid: pid.parse().ok()?,
        state: fields.first()?.chars().next()?,
        parent: fields.get(1)?.parse().ok()?,
        session: fields.get(3)?.parse().ok()?,
        start_time: fields.get(19)?.parse().ok()?,
        is_postgres_in_data_dir: false,
    })
}

/// `PF_EXITING` from `include/linux/sched.h`. It is set before process teardown starts and never
/// cleared.
const EXITING: u64 = 0x4;

/// The flags describe only the main thread, so the process must have no other threads.
fn is_exiting(text: &str) -> Option<bool> {
    let fields: Vec<&str> = text.rsplit_once(')')?.1.split_whitespace().collect();
    let flags: u64 = fields.get(6)?.parse().ok()?;
    let threads: u32 = fields.get(17)?.parse().ok()?;
    Some(matches!(*fields.first()?, "Z" | "X") || flags & EXITING != 0 && threads <= 1)
}

/// Whether `pid` is a descendant of `root`, determined by following parents in `/proc`.
pub fn descends_from(pid: i32, root: i32) -> bool {
    let mut current = pid;
    // Process trees are never this deep. The bound breaks a cycle caused by pid reuse.
    for _ in 0..64 {
        match read(current) {
            Some(process) if process.parent == root => return true,
            Some(process) => current = process.parent,
            None => return false,
        }
    }
    false
}

/// Maps each descendant of `root` to the direct child of `root` that it descends from.
pub fn branches(processes: &[Process], root: i32) -> HashMap<i32, i32> {
    let parents: HashMap<i32, i32> = processes
        .iter()
        .map(|process| (process.pid, process.parent))
        .collect();
    let mut found = HashMap::new();
    for process in processes {
        let mut current = process.pid;
        // A chain is never longer than the list. The bound breaks a cycle caused by pid reuse.
        for _ in 0..=processes.len() {
            match parents.get(&current) {
                Some(&parent) if parent == root => {
                    found.insert(process.pid, current);
                    break;
                }
                Some(&parent) => current = parent,
                None => break,
            }
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_command_with_parentheses_is_read() {
        let line = "42 (a) b (c) S 7 42 40 0 -1 4194560 1 2 3 4 5 6 7 8 20 0 1 0 98765 1 1";
        let process = parse_stat(line).expect("complete stat line");
        assert_eq!((process.pid, process.parent, process.session), (42, 7, 40));
        assert_eq!((process.state, process.start_time), ('S', 98765));
        assert_eq!(parse_stat("42 (cut"), None);
    }

    #[test]
    fn a_process_has_ended_when_its_only_thread_is_exiting() {
        let line = |state, flags, threads| {
            format!(
                "42 (postgres) {state} 7 42 40 0 -1 {flags} 1 2 3 4 5 6 7 8 20 0 {threads} 0 98765 1 1"
            )
        };
        assert_eq!(is_exiting(&line('R', 4_194_560, 1)), Some(false));
        assert_eq!(is_exiting(&line('R', 4_194_564, 1)), Some(true));
        assert_eq!(is_exiting(&line('R', 4_194_564, 2)), Some(false));
        assert_eq!(is_exiting(&line('Z', 4_194_560, 1)), Some(true));
        let own = i32::try_from(std::process::id()).expect("pid fits in i32");
        assert!(!has_ended(own));
    }

    #[test]
    fn a_process_that_was_already_stopped_is_not_reported_for_resuming() {
        use rustix::process::{WaitOptions, waitpid};

        let spawn = || std::process::Command::new("sleep").arg("600").spawn();
        let mut children = [spawn().expect("sleep"), spawn().expect("sleep")];
        let [first, second] = children.each_ref().map(Pid::from_child);
        let stop = |pids: &[Pid], awaited: Pid| {
            let pids = Vec::from_iter(pids.iter().map(|pid| pid.as_raw_pid()));
            let stopped = stop_all(&pids);
            waitpid(Some(awaited), WaitOptions::UNTRACED).expect("the child stops");
            Vec::from_iter(stopped.iter().filter_map(|it| Pid::from_raw(it.pid)))
        };
        let stopped = [stop(&[first], first), stop(&[first, second], second)];
        for child in &mut children {
            child.kill().and_then(|()| child.wait()).expect("it ends");
        }
        assert_eq!(stopped, [[first], [second]]);
    }

    #[test]
    fn descendants_are_identified_by_process_tree_branch() {
        let process = |pid, parent| Process {
            pid,
            parent,
            session: pid,
            start_time: 1,
            state: 'S',
            is_postgres_in_data_dir: false,
        };
        let all = [
            process(1, 0),
            process(10, 1),
            process(11, 10),
            process(12, 11),
            process(20, 10),
        ];
        let found = branches(&all, 10);
        assert_eq!(found.get(&12), Some(&11));
        assert_eq!(found.get(&20), Some(&20));
        assert_eq!(found.get(&1), None);
        assert_eq!(found.get(&10), None);
    }

    #[test]
    fn a_process_is_found_by_its_directory_only_if_it_runs_postgres() {
        let here = DirectoryId::of(Path::new(".")).expect("the directory exists");
        let own = i32::try_from(std::process::id()).expect("pid fits in i32");
        assert!(has_cwd_in(own, &[here]));
        assert!(
            !scan(&[here], Depth::InDirectories)
                .expect("/proc")
                .iter()
                .any(|process| process.pid == own)
        );
        assert!(
            scan(&[], Depth::All)
                .expect("/proc")
                .iter()
                .any(|process| process.pid == own)
        );
    }
}
