//! Tools that the guard runs outside the postmaster's process set: initdb, pg_basebackup,
//! pg_rewind, pg_waldump and `postgres --single`.
//!
//! Each has its own session and, if available, its own control group. It can thus be killed with
//! all its descendants, and its processes are never mistaken for the postmaster's.

use std::collections::HashSet;

use crate::cgroup::Group;
use crate::log_line;
use crate::processes::{self, Depth, Process};
use crate::protocol::{Exit, ToolEnd, ToolStatus};

/// Maximum number of tools running at once.
pub const MAX_RUNNING: usize = 16;

/// Maximum number of exited tools retained until a client acknowledges them.
const MAX_EXITED: usize = 16;

/// One running or exited tool.
#[derive(Debug)]
pub struct Tool {
    /// The status reported to clients.
    pub status: ToolStatus,
    /// How its first process ended. The status shows that once no descendant can be mistaken for
    /// the postmaster's.
    reaped: Option<ToolEnd>,
    group: Option<Group>,
}

/// All tools.
#[derive(Debug, Default)]
pub struct Tools {
    all: Vec<Tool>,
}

impl Tools {
    /// Registers a started tool.
    pub fn add(&mut self, status: ToolStatus, group: Option<Group>) {
        self.all.push(Tool {
            status,
            reaped: None,
            group,
        });
    }

    /// The status of all tools.
    pub fn status(&self) -> Vec<ToolStatus> {
        self.all.iter().map(|tool| tool.status.clone()).collect()
    }

    /// The tool with this id.
    pub fn find(&self, id: u64) -> Option<&Tool> {
        self.all.iter().find(|tool| tool.status.id == id)
    }

    /// The running tools.
    pub fn running(&self) -> impl Iterator<Item = &Tool> {
        self.all.iter().filter(|tool| tool.status.ended.is_none())
    }

    /// The session ids of the running tools. Each tool leads its session, so the id is its pid.
    pub fn sessions(&self) -> HashSet<i32> {
        self.running().map(|tool| tool.status.pid).collect()
    }

    /// Every process in a tool's control group.
    pub fn group_processes(&self) -> HashSet<i32> {
        self.all
            .iter()
            .filter_map(|tool| tool.group.as_ref()?.processes().ok())
            .flatten()
            .collect()
    }

    /// Handles a reaped child that is not the postmaster. Kills the descendants of tools that have
    /// exited, and returns the tools that have now ended.
    pub fn on_child_exit(&mut self, pid: i32, exit: Exit, at_ns: u64) -> Vec<ToolStatus> {
        let mut newly_ended = Vec::new();
        for tool in self.all.iter_mut().filter(|it| it.status.ended.is_none()) {
            if tool.status.pid == pid {
                tool.reaped.get_or_insert(ToolEnd { exit, at_ns });
            }
            // The guard adopts the descendants, so it gets here again when the last one is dead.
            if tool.reaped.is_some() && !tool.kill_descendants() {
                tool.status.ended = tool.reaped;
                newly_ended.push(tool.status.clone());
            }
        }
        let ended = self
            .all
            .iter()
            .filter(|tool| tool.status.ended.is_some())
            .count();
        for _ in MAX_EXITED..ended {
            let oldest = self.all.iter().position(|tool| tool.status.ended.is_some());
            if let Some(oldest) = oldest {
                self.all.remove(oldest).forget();
            }
        }
        newly_ended
    }

    /// Removes a tool whose exit a client has acknowledged.
    pub fn forget(&mut self, id: u64) {
        if let Some(index) = self.all.iter().position(|tool| tool.status.id == id) {
            self.all.remove(index).forget();
        }
    }

    /// Kills all running tools and their descendants, at guard shutdown.
    pub fn kill_all(&self) {
        self.running().for_each(Tool::kill_all);
    }

    /// Removes all tools' control groups, at guard shutdown.
    pub fn remove_groups(&mut self) {
        self.all.drain(..).for_each(Tool::forget);
    }
}

impl Tool {
    /// SIGKILL to the tool and everything it started.
    pub fn kill_all(&self) {
        // A newly forked child has not joined its group or session yet, so signal it directly. That
        // is safe only until it is reaped, after which its pid may be reused.
        if self.reaped.is_none()
            && let Some(pid) = rustix::process::Pid::from_raw(self.status.pid)
            && let Err(error) = rustix::process::kill_process(pid, rustix::process::Signal::KILL)
        {
            log_line!(Error, "could not kill tool {}: {error}", self.status.id);
        }
        self.kill_descendants();
    }

    /// Returns whether it found any that no control group tells from the postmaster's processes.
    fn kill_descendants(&self) -> bool {
        if let Some(group) = &self.group {
            if let Err(error) = group.kill() {
                log_line!(
                    Error,
                    "could not kill the control group of tool {}: {error}",
                    self.status.id
                );
            }
            return false;
        }
        let mut found = processes::scan(&[], Depth::All).unwrap_or_else(|error| {
            log_line!(Error, "could not scan for the processes of a tool: {error}");
            Vec::new()
        });
        found.retain(|process| process.session == self.status.pid);
        found.iter().for_each(Process::kill);
        !found.is_empty()
    }

    /// Whether its first process has been reaped, so that its pid must not be signalled.
    pub fn is_reaped(&self) -> bool {
        self.reaped.is_some()
    }

    fn forget(self) {
        if let Some(group) = self.group {
            group.remove();
        }
    }
}
