//! The interface to the owner of PostgreSQL's processes, which is `clusterd-guard` in production.
//!
//! Only long-running processes (postmaster, initdb, pg_basebackup, pg_rewind) go through it,
//! because their lifetime must be tied to the guard and not to the daemon. Short read-only tools
//! such as pg_controldata run directly.

use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

use async_trait::async_trait;
use clusterd_guard::protocol::FirstDeadline;
use ipnet::IpNet;

use crate::options::StopMode;

/// A program to run as PostgreSQL's user.
#[derive(Clone, Debug)]
pub struct Program {
    /// Absolute path.
    pub program: PathBuf,
    /// Arguments without the program's own name. Never a password.
    pub args: Vec<String>,
    /// The whole environment.
    pub env: Vec<(String, String)>,
    /// File that stdout and stderr are appended to.
    pub output: PathBuf,
}

/// What the supervisor knows about the postmaster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ServerProcess {
    /// No process of the server exists.
    None,
    /// The postmaster is running.
    Running {
        /// Its process id.
        pid: i32,
        /// How long it has been running, in milliseconds.
        for_ms: u64,
    },
    /// The postmaster has exited or is being killed, and child processes may remain.
    Ending {
        /// The reason.
        why: String,
    },
}

/// How a tool exited.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ToolExit {
    /// It exited with this code.
    Code(i32),
    /// It was killed by this signal.
    Signal(i32),
    /// It timed out and was killed.
    TimedOut,
}

impl fmt::Display for ToolExit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ToolExit::Code(code) => write!(f, "exit code {code}"),
            ToolExit::Signal(signal) => write!(f, "signal {signal}"),
            ToolExit::TimedOut => f.write_str("timed out"),
        }
    }
}

/// The supervisor rejected a request or is unreachable.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct SupervisorError(pub String);

/// The owner of the processes of one PostgreSQL.
#[async_trait]
pub trait Supervisor: Send + Sync + 'static {
    /// Starts a postmaster and returns its PID. Fails while any process of an earlier one remains.
    /// Without a `lease`, the directory must have `standby.signal`.
    async fn start_postmaster(
        &self,
        program: Program,
        data_dir: PathBuf,
        lease: Option<FirstDeadline>,
    ) -> Result<i32, SupervisorError>;
    /// Asks the postmaster to stop; does not wait.
    async fn stop(&self, mode: StopMode) -> Result<(), SupervisorError>;
    /// Sends SIGHUP to the postmaster.
    async fn reload(&self) -> Result<(), SupervisorError>;
    /// Sends SIGUSR1, which makes the server check for the `promote` file. Requires an armed lease
    /// for `epoch`.
    async fn promote(&self, epoch: u64) -> Result<(), SupervisorError>;
    /// Raises the CPU priority of the postmaster or one of its children. Best effort.
    async fn raise_priority(&self, pid: i32);
    /// Makes a standby refuse TCP connections until the next reload or promotion. Returns false if
    /// no postmaster is listening.
    async fn refuse_connections(&self) -> Result<bool, SupervisorError>;
    /// Makes the TCP connections from other sources wait. Returns false if no postmaster is listening.
    async fn hold_connections(&self, admitted: &[IpNet]) -> Result<bool, SupervisorError>;
    /// Makes the server, if one is running, accept TCP connections.
    async fn accept_connections(&self) -> Result<(), SupervisorError>;
    /// Kills every process of the server and verifies that none is left.
    async fn kill(&self, reason: &str) -> Result<(), SupervisorError>;
    /// The state of the server's processes.
    async fn status(&self) -> Result<ServerProcess, SupervisorError>;
    /// Runs a tool to completion, or kills it after `limit`. Dropping the future leaves it running.
    async fn run_tool(
        &self,
        program: Program,
        limit: Option<Duration>,
    ) -> Result<ToolExit, SupervisorError>;
    /// Kills all running tools, including those of an earlier daemon process, and waits until they
    /// have exited.
    async fn kill_tools(&self) -> Result<(), SupervisorError>;
}
