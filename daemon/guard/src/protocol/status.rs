//! The status and events that the guard reports.

use std::fmt;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use super::Arm;

/// Identifies a process even if its pid is later reused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProcessId {
    /// The process id.
    pub pid: i32,
    /// Start time in clock ticks since boot, as in `/proc/PID/stat`.
    pub start_time: u64,
}

/// The guard's current status.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Status {
    /// When the status was taken.
    pub now_ns: u64,
    /// The current process set, from its start until it is verified to be empty.
    pub set: Option<SetStatus>,
    /// Number of processes in the set.
    pub processes: u32,
    /// True only if it is verified that neither the set nor the data directory has a process.
    pub empty: bool,
    /// The error, if the scan for `empty` failed.
    pub not_verified: Option<String>,
    /// Highest epoch that can never be armed again.
    pub burnt_epoch: Option<u64>,
    /// The reason for the kill in progress, if any.
    pub killing: Option<String>,
    /// How the last postmaster exited.
    pub last_exit: Option<PostmasterExit>,
    /// The last kill that was verified.
    pub last_kill: Option<KillReport>,
    /// Running tools, and the latest exited ones that have not been acknowledged.
    pub tools: Vec<ToolStatus>,
    /// The PostgreSQL processes in the data directory (by device and inode) that the guard did not
    /// start.
    pub foreign: Vec<i32>,
    /// Whether the guard is stopping PostgreSQL in order to exit. Older guards do not report this.
    #[serde(default)]
    pub is_shutting_down: bool,
    /// Whether the guard knows `StartPrimary`.
    #[serde(default)]
    pub can_start_primary: bool,
}

/// The current process set.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetStatus {
    /// A new, increasing id for each start.
    pub set_id: u64,
    /// The postmaster, or `None` after it has exited.
    pub postmaster: Option<ProcessId>,
    /// When the postmaster was started.
    pub started_ns: u64,
    /// The epoch, lease expiry and deadline, or `None` for a standby.
    pub armed: Option<Arm>,
    /// Whether the set was killed: none of its processes can run again, but some may still exist.
    /// Older guards do not report this.
    #[serde(default)]
    pub is_spent: bool,
    /// Whether the guard knows `ArmSuspending` and has a cgroup freezer.
    #[serde(default)]
    pub can_suspend: bool,
    /// Whether the current deadline suspends the set instead of killing it.
    #[serde(default)]
    pub suspends: bool,
    /// Whether the set is suspended now.
    #[serde(default)]
    pub is_suspended: bool,
}

/// How a process exited.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Exit {
    /// It exited with this code. 127 can mean that `execve` failed; the output file has the cause.
    Code(i32),
    /// It was terminated by this signal.
    Signal(i32),
}

impl fmt::Display for Exit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Code(code) => write!(f, "exited with exit code {code}"),
            Self::Signal(signal) => write!(f, "was terminated by signal {signal}"),
        }
    }
}

/// How a postmaster exited.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct PostmasterExit {
    /// The id of its process set.
    pub set_id: u64,
    /// Its pid.
    pub pid: i32,
    /// Its exit status.
    pub exit: Exit,
    /// When it was reaped.
    pub at_ns: u64,
}

/// A verified kill.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KillReport {
    /// The killed process set, or `None` for left-over or foreign processes.
    pub set_id: Option<u64>,
    /// The reason for the kill.
    pub reason: String,
    /// When the kill began.
    pub begin_ns: u64,
    /// When it was verified that no process can run any more.
    pub end_ns: u64,
    /// How many processes were seen alive.
    pub killed: u32,
    /// Always true, because a kill continues until it is verified.
    pub verified: bool,
}

/// The status of one tool.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ToolStatus {
    /// The tool id assigned by the guard.
    pub id: u64,
    /// The tool's pid.
    pub pid: i32,
    /// The path of the executable.
    pub program: PathBuf,
    /// When it was started.
    pub started_ns: u64,
    /// How and when it exited, if it has.
    pub ended: Option<ToolEnd>,
}

/// How a tool exited.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ToolEnd {
    /// The exit status.
    pub exit: Exit,
    /// When it was reaped.
    pub at_ns: u64,
}

/// An event sent to subscribers.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Event {
    /// The postmaster exited. Its children may still be running.
    PostmasterExited(PostmasterExit),
    /// A kill began.
    KillBegan {
        /// The targeted process set.
        set_id: Option<u64>,
        /// The reason for the kill.
        reason: String,
    },
    /// A kill is verified.
    Killed(KillReport),
    /// It is verified that no process of this PostgreSQL server is left.
    SetEmpty {
        /// The set that ended.
        set_id: u64,
    },
    /// A tool exited.
    ToolExited(ToolStatus),
}
