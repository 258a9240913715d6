//! The messages between the daemon and the guard: one JSON object per line over a Unix socket.
//!
//! A request has an id chosen by the client, which the reply repeats. Requests are parsed strictly,
//! because a guard must never execute a request that it only partly understands. Replies are parsed
//! leniently, so a newer guard can add fields. All times are `CLOCK_BOOTTIME` nanoseconds of the
//! current boot.

mod status;

use std::fmt;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

pub use status::{
    Event, Exit, KillReport, PostmasterExit, ProcessId, SetStatus, Status, ToolEnd, ToolStatus,
};

/// The protocol version. A `Hello` with another version is refused.
pub const VERSION: u32 = 1;

/// Longest line either side accepts, the newline included.
pub const LINE_LIMIT: usize = 64 * 1024;

/// One line from a client.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RequestLine {
    /// The id chosen by the client, repeated in the reply.
    pub id: u64,
    /// The request.
    pub request: Request,
}

/// Extracts the id from a request line that may otherwise be invalid.
pub fn id_of(line: &[u8]) -> Option<u64> {
    #[derive(Deserialize)]
    struct Id {
        id: u64,
    }
    serde_json::from_slice(line)
        .ok()
        .map(|parsed: Id| parsed.id)
}

/// A client request.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum Request {
    /// Returns the guard's identity, privileges and status.
    Hello {
        /// The client's `VERSION`.
        version: u32,
    },
    /// Subscribes the connection to events.
    Subscribe,
    /// Start a postmaster in a new process set.
    StartPostmaster(StartPostmaster),
    /// Start a postmaster without `standby.signal`, in a process set that has its deadline from the
    /// beginning. Sent only to a guard that reports [`Status::can_start_primary`].
    StartPrimary(StartPostmaster, FirstDeadline),
    /// Set or extend the deadline of a process set.
    Arm(Arm),
    /// Like `Arm`, but the set is suspended before the deadline instead of being killed at it. Sent only
    /// for a set that reports [`SetStatus::can_suspend`].
    ArmSuspending(Arm, Suspension),
    /// Ask the postmaster to stop.
    Stop {
        /// The target process set. Any set but the current one is refused.
        set_id: u64,
        /// The shutdown mode.
        mode: StopMode,
    },
    /// Ask the postmaster to reload its configuration.
    Reload {
        /// The target process set.
        set_id: u64,
    },
    /// Ask the postmaster to check for the `promote` file, which the caller has written.
    Promote {
        /// The target process set.
        set_id: u64,
        /// The epoch of the promotion, which must be the armed epoch.
        epoch: u64,
    },
    /// Raise the CPU priority of the postmaster or one of its children, such as the daemon's
    /// monitoring session or a process that others wait for. Best effort.
    Hasten {
        /// The target process set.
        set_id: u64,
        /// The process id.
        pid: i32,
    },
    /// Kill all processes of this PostgreSQL server. The reply is sent once it is verified that
    /// none can run any more.
    Kill {
        /// The reason, for the log and the report.
        reason: String,
    },
    /// Kill the PostgreSQL processes in the data directory that the guard did not start. The reply
    /// is sent once that is verified.
    KillForeign,
    /// Run a tool, such as initdb or pg_rewind, outside the postmaster's process set.
    RunTool(RunTool),
    /// Terminate a tool, or kill it with all its descendants.
    StopTool {
        /// The tool's id.
        id: u64,
        /// How to stop the tool.
        how: ToolStop,
    },
    /// Discard the record of a tool that has exited.
    AcknowledgeTool {
        /// The tool's id.
        id: u64,
    },
    /// Returns the current status.
    Status,
    /// Refuse new TCP connections to a standby until `AcceptConnections`, `Reload` or `Promote`.
    /// Sent only to a guard that reports [`Hello::can_refuse_connections`].
    RefuseConnections {
        /// The target process set.
        set_id: u64,
    },
    /// Make new TCP connections wait until `AcceptConnections` or `RefuseConnections`. A repetition
    /// resets those that have waited for long. Sent only to a guard that reports
    /// [`Hello::can_hold_connections`].
    HoldConnections {
        /// The target process set.
        set_id: u64,
        /// The sources whose connections reach the server.
        admitted: Vec<Network>,
    },
    /// Undo `RefuseConnections` and `HoldConnections`.
    AcceptConnections {
        /// The target process set.
        set_id: u64,
    },
}

/// A request to start a postmaster. It is refused unless the process set is verified to be empty.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct StartPostmaster {
    /// Absolute path of `postgres`.
    pub program: PathBuf,
    /// Arguments without the program's own name.
    pub args: Vec<String>,
    /// The whole environment.
    pub env: Vec<(String, String)>,
    /// The data directory; must be the guard's own.
    pub data_dir: PathBuf,
    /// Device of the data directory as the caller saw it.
    pub data_dir_dev: u64,
    /// Inode of the data directory as the caller saw it.
    pub data_dir_ino: u64,
    /// File that stdout and stderr are appended to, opened as the configured user.
    pub output: PathBuf,
}

/// Sets or extends a kill deadline. The first request for a process set binds the set to its epoch.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Arm {
    /// The target process set.
    pub set_id: u64,
    /// Epoch the lease belongs to.
    pub epoch: u64,
    /// The lease expiry.
    pub valid_until_ns: u64,
    /// When the guard kills the set; at or before `valid_until_ns`.
    pub kill_at_ns: u64,
}

/// The deadline with which a primary starts. The fields are those of [`Arm`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[allow(missing_docs)]
pub struct FirstDeadline {
    pub epoch: u64,
    pub valid_until_ns: u64,
    pub kill_at_ns: u64,
}

/// An IPv4 or IPv6 network.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Network {
    /// The 4 or 16 bytes of its address.
    pub octets: Vec<u8>,
    /// The length of its prefix in bits.
    pub prefix: u8,
}

/// When a process set without a lease is suspended. Only a later deadline of its epoch resumes it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Suspension {
    /// How long before the kill deadline freezing begins, which is also how long it may take.
    pub lead_ns: u64,
    /// How long the set stays suspended before it is killed.
    pub limit_ns: u64,
}

/// How a postmaster is stopped.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum StopMode {
    /// SIGINT: terminates sessions, then writes a shutdown checkpoint.
    Fast,
    /// SIGQUIT: exits immediately, with crash recovery at the next start. Fences the set's epoch.
    Immediate,
}

/// How a tool is stopped.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ToolStop {
    /// SIGTERM to the tool.
    Terminate,
    /// SIGKILL to the tool and everything it started.
    Kill,
}

/// A request to run a tool as the configured user, with stdin from `/dev/null`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RunTool {
    /// Absolute path.
    pub program: PathBuf,
    /// Arguments without the program's own name.
    pub args: Vec<String>,
    /// The whole environment.
    pub env: Vec<(String, String)>,
    /// File that stdout and stderr are appended to, opened as the configured user.
    pub output: PathBuf,
}

/// One line from the guard.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum GuardLine {
    /// The reply to one request.
    Answer {
        /// The request's id, or `None` if it could not be parsed.
        id: Option<u64>,
        /// The result.
        outcome: Outcome,
    },
    /// An event. Sent only to subscribed clients.
    Event(Event),
}

/// The result of a request.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Outcome {
    /// The request succeeded.
    Done(Answer),
    /// The request was refused, and nothing changed.
    Refused(Refusal),
}

/// Why a request was refused.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[error("{message}")]
pub struct Refusal {
    /// The machine-readable reason.
    pub code: RefusalCode,
    /// The error message for the operator.
    pub message: String,
}

/// The machine-readable reason for a refusal.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RefusalCode {
    /// The line is not a valid request.
    Malformed,
    /// The client uses another protocol version.
    WrongVersion,
    /// PostgreSQL processes are still running, or their absence could not be verified.
    SetNotEmpty,
    /// A kill is in progress.
    Killing,
    /// The guard is shutting down.
    Ending,
    /// The path, device or inode does not match the data directory.
    WrongDataDirectory,
    /// `standby.signal` is missing. PostgreSQL must always start as a standby.
    NoStandbySignal,
    /// Another guard holds the data directory.
    DataDirectoryLocked,
    /// The request names a process set that is not the current one.
    NoSuchSet,
    /// The set's postmaster has exited, or does not listen yet.
    NoPostmaster,
    /// The epoch is fenced: it, or a later epoch, was killed.
    EpochBurnt,
    /// The set is bound to another epoch.
    WrongEpoch,
    /// The deadline is in the past, too far in the future or after the lease expiry.
    BadDeadline,
    /// A promotion needs an armed deadline.
    NotArmed,
    /// The child process could not be started.
    SpawnFailed,
    /// A signal could not be sent, or the postmaster's sockets could not be changed.
    SignalFailed,
    /// The process is not a child of the postmaster.
    NotOurs,
    /// No tool has this id.
    NoSuchTool,
    /// The tool is still running.
    ToolRuns,
    /// Too many tools are already running.
    TooManyTools,
}

/// The reply to a successful request.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Answer {
    /// Reply to `Hello`.
    Hello(Box<Hello>),
    /// Reply to `Subscribe`.
    Subscribed,
    /// Reply to `StartPostmaster`. The child was forked, but its `execve` may still fail.
    Started {
        /// The id of the new process set.
        set_id: u64,
        /// The postmaster.
        postmaster: ProcessId,
    },
    /// Reply to `Arm`: the deadline in effect, which may be later than the requested one.
    Armed(Arm),
    /// Reply to `Stop`, `Reload`, `Promote` and `StopTool`: the signal was sent.
    Signalled {
        /// The signalled process.
        pid: i32,
    },
    /// Reply to `Kill` and `KillForeign`.
    Killed(KillReport),
    /// Reply to `RunTool`.
    ToolStarted {
        /// The tool id assigned by the guard.
        id: u64,
        /// The tool's pid.
        pid: i32,
    },
    /// Reply to a request that has no result.
    Acknowledged,
    /// Reply to `Status`.
    Status(Box<Status>),
}

impl Answer {
    /// The kind of answer, for error messages.
    pub fn name(&self) -> &'static str {
        match self {
            Answer::Hello(_) => "hello",
            Answer::Subscribed => "subscribed",
            Answer::Started { .. } => "started",
            Answer::Armed(_) => "armed",
            Answer::Signalled { .. } => "signalled",
            Answer::Killed(_) => "killed",
            Answer::ToolStarted { .. } => "tool started",
            Answer::Acknowledged => "acknowledged",
            Answer::Status(_) => "status",
        }
    }
}

/// Whether the guard obtained a privilege or capability.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Granted {
    /// It was obtained.
    Yes,
    /// It was not requested.
    NotWanted,
    /// It was denied, for this reason.
    No(String),
}

impl fmt::Display for Granted {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Yes => f.write_str("yes"),
            Self::NotWanted => f.write_str("not requested"),
            Self::No(reason) => write!(f, "no ({reason})"),
        }
    }
}

/// The guard's identity, privileges and status.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Hello {
    /// The guard's `VERSION`.
    pub version: u32,
    /// The guard's pid.
    pub pid: i32,
    /// The id of the current boot.
    pub boot_id: String,
    /// Whether SCHED_FIFO is in effect.
    pub real_time_priority: Granted,
    /// Whether all memory is locked.
    pub memory_lock: Granted,
    /// `oom_score_adj` of -1000.
    pub oom_protection: Granted,
    /// Timer slack of 1 ns.
    pub timer_slack: Granted,
    /// A control group for PostgreSQL's processes.
    pub cgroup: Granted,
    /// The control group that holds the postmaster, for killing it if the guard is gone.
    pub cgroup_path: Option<PathBuf>,
    /// The watchdog device. Before the first lease, `Yes` only means that it exists; `Arm` opens
    /// it.
    pub watchdog: Granted,
    /// The time to kill one child and verify it, in microseconds, measured at guard startup.
    pub kill_latency_us: Option<u64>,
    /// Whether the guard knows `RefuseConnections` and `AcceptConnections`, and its host supports them.
    #[serde(default)]
    pub can_refuse_connections: bool,
    /// Whether the guard knows `HoldConnections`.
    #[serde(default)]
    pub can_hold_connections: bool,
    /// The current status.
    pub status: Status,
}

#[cfg(test)]
mod fuzz;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn request_round_trips() {
        let line = RequestLine {
            id: 7,
            request: Request::Arm(Arm {
                set_id: 1,
                epoch: 2,
                valid_until_ns: 30,
                kill_at_ns: 20,
            }),
        };
        let text = serde_json::to_string(&line).expect("request serializes");
        assert_eq!(
            text,
            r#"{"id":7,"request":{"arm":{"set_id":1,"epoch":2,"valid_until_ns":30,"kill_at_ns":20}}}"#
        );
        assert_eq!(
            serde_json::from_str::<RequestLine>(&text).expect("request deserializes"),
            line
        );
        let plain = r#"{"id":1,"request":"status"}"#;
        let read: RequestLine = serde_json::from_str(plain).expect("unit request deserializes");
        assert_eq!(read.request, Request::Status);
    }

    #[test]
    fn an_unknown_field_is_refused_at_every_level() {
        for text in [
            r#"{"id":1,"request":"status","more":1}"#,
            r#"{"id":1,"request":{"hello":{"version":1,"more":1}}}"#,
            r#"{"id":1,"request":{"arm":{"set_id":1,"epoch":2,"valid_until_ns":3,"kill_at_ns":2,"x":0}}}"#,
            r#"{"id":1,"request":"no_such_request"}"#,
        ] {
            assert!(serde_json::from_str::<RequestLine>(text).is_err(), "{text}");
        }
    }
}
