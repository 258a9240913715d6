//! Finds all processes that could write to the data directory: the supervised PostgreSQL server,
//! servers started outside the guard, and servers run by the guard's tools.
//!
//! The process set is reported as empty only after a scan that had no error and found none of
//! these.

use std::collections::HashSet;
use std::io;

use crate::cgroup::Groups;
use crate::processes::{self, Depth, DirectoryId, Process};
use crate::tools::Tools;

/// The processes that could write to the data directory.
#[derive(Debug, Default)]
pub struct ProcessScan {
    /// Processes of the supervised server.
    pub own: Vec<Process>,
    /// PostgreSQL processes in the data directory that the guard did not start.
    pub foreign: Vec<Process>,
    /// PostgreSQL processes in the data directory that a tool started.
    pub tool_processes: Vec<Process>,
}

impl ProcessScan {
    /// Whether no process was found.
    pub fn is_empty(&self) -> bool {
        self.own.is_empty() && self.foreign.is_empty() && self.tool_processes.is_empty()
    }
}

/// Scans the control group or, without one, the guard's descendants. Also scans for PostgreSQL
/// processes whose working directory is one of `directories`.
///
/// # Errors
///
/// `/proc` or the control group could not be read, so nothing may be concluded.
pub fn scan_all(
    groups: Option<&Groups>,
    directories: &[DirectoryId],
    tools: &Tools,
    guard: i32,
) -> io::Result<ProcessScan> {
    match groups {
        Some(groups) => by_group(groups, directories, tools),
        None => by_descent(directories, tools, guard),
    }
}

/// Scans only for PostgreSQL processes in `directories`, regardless of who started them. Only these
/// can acknowledge a write, and finding them costs a sixth of a full scan.
///
/// # Errors
///
/// `/proc` could not be read, so nothing may be concluded.
pub fn scan_postgres_only(directories: &[DirectoryId]) -> io::Result<ProcessScan> {
    let own = processes::scan(directories, Depth::InDirectories)?;
    Ok(ProcessScan {
        own,
        ..ProcessScan::default()
    })
}

/// Scans the directories before reading the groups. A scanned process that is in no group has then
/// either exited in between, which is rechecked, or is really foreign.
fn by_group(
    groups: &Groups,
    directories: &[DirectoryId],
    tools: &Tools,
) -> io::Result<ProcessScan> {
    let found = processes::scan(directories, Depth::InDirectories)?;
    let own: HashSet<i32> = groups.postgres.processes()?.into_iter().collect();
    let tool_pids = tools.group_processes();
    let mut census = ProcessScan::default();
    for process in found {
        if tool_pids.contains(&process.pid) {
            census.tool_processes.push(process);
        } else if !own.contains(&process.pid) && is_still_alive(&process) {
            census.foreign.push(process);
        }
    }
    census.own = own.into_iter().filter_map(processes::read).collect();
    Ok(census)
}

fn by_descent(directories: &[DirectoryId], tools: &Tools, guard: i32) -> io::Result<ProcessScan> {
    let all = processes::scan(directories, Depth::All)?;
    let branches = processes::branches(&all, guard);
    let sessions = tools.sessions();
    let mut census = ProcessScan::default();
    for process in all {
        let branch = branches.get(&process.pid);
        let belongs_to_tool = sessions.contains(&process.session)
            || branch.is_some_and(|branch| sessions.contains(branch));
        if belongs_to_tool {
            if process.is_postgres_in_data_dir {
                census.tool_processes.push(process);
            }
        } else if branch.is_some() {
            census.own.push(process);
        } else if process.is_postgres_in_data_dir && is_still_alive(&process) {
            // Its parent may have exited during the scan, so recheck before classifying it as
            // foreign.
            if processes::descends_from(process.pid, guard) {
                census.own.push(process);
            } else {
                census.foreign.push(process);
            }
        }
    }
    Ok(census)
}

fn is_still_alive(process: &Process) -> bool {
    processes::read(process.pid).is_some_and(|current| current.start_time == process.start_time)
}
