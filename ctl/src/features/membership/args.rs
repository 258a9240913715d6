//! The arguments of the commands for membership.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use clap::Subcommand;

use crate::features::status::args::Probe;
use crate::options::ChangeArgs;
use crate::units::parse_duration;

/// Arguments of `local move`.
#[derive(Clone, Debug, Args)]
pub struct Move {
    /// Use this IP address or host name for this member; name every member that has moved
    #[arg(value_name = "NAME=HOST", required = true, value_delimiter = ',')]
    pub members: Vec<String>,
    /// Accept an address that no interface of this host has, as behind NAT
    #[arg(long)]
    pub force: bool,
    /// Show what would be done, and change nothing
    #[arg(long)]
    pub dry_run: bool,
    /// Stop waiting for the cluster after this time; repeat the command to continue
    #[arg(long, value_name = "TIME", value_parser = parse_duration, default_value = "2min")]
    pub timeout: Duration,
}

/// Subcommands of `members`.
#[derive(Clone, Debug, Subcommand)]
pub enum MembersCommand {
    /// List members with their Raft IDs, addresses and versions
    List,
    /// Add a new host, which catches up with Raft, becomes a voter and starts a standby
    Add(Add),
    /// Remove a member permanently
    Remove(Remove),
    /// Replace a member that lost its disk; the host rejoins under a new Raft ID
    Replace(Replace),
}

/// Arguments of `members add`.
#[derive(Clone, Debug, Args)]
pub struct Add {
    /// Add the host that has this name in its configuration file
    #[arg(value_name = "NAME")]
    pub member: String,
    /// Use this gRPC address; required if the host has not requested to join yet
    #[arg(long, value_name = "HOST:PORT")]
    pub peer: Option<String>,
    /// Add the host as a witness (a voter without PostgreSQL)
    #[arg(long, requires = "peer")]
    pub witness: bool,
    /// Dry run and reason.
    #[command(flatten)]
    pub change: ChangeArgs,
}

/// Arguments of `members remove`.
#[derive(Clone, Debug, Args)]
pub struct Remove {
    /// Remove this member
    #[arg(value_name = "NAME")]
    pub member: String,
    /// Proceed even if this reduces the cluster's fault tolerance or durability
    #[arg(long)]
    pub force: bool,
    /// Dry run and reason.
    #[command(flatten)]
    pub change: ChangeArgs,
}

/// Arguments of `members replace`.
#[derive(Clone, Debug, Args)]
pub struct Replace {
    /// Replace this member
    #[arg(value_name = "NAME")]
    pub member: String,
    /// Use this new gRPC address (default: keep the current one)
    #[arg(long, value_name = "HOST:PORT")]
    pub peer: Option<String>,
    /// Dry run and reason.
    #[command(flatten)]
    pub change: ChangeArgs,
}

/// Arguments of `local`.
#[derive(Clone, Debug, Args)]
pub struct Local {
    /// Read the daemon's configuration from this file or directory [default:
    /// /etc/clusterd/clusterd.toml]
    #[arg(
        long,
        global = true,
        value_name = "PATH",
        env = "CLUSTERD_CONFIG",
        hide_env_values = true
    )]
    pub config: Option<PathBuf>,
    /// The subcommand to run.
    #[command(subcommand)]
    pub command: LocalCommand,
}

/// Subcommands of `local`.
#[derive(Clone, Debug, Subcommand)]
pub enum LocalCommand {
    /// Switch over if this member is the primary, then stop PostgreSQL
    Leave(Leave),
    /// Check whether the quorum would survive a restart of this daemon (exit code 0: yes, 3: no)
    MayRestart,
    /// Change the daemon's log level until it restarts
    LogLevel(LogLevel),
    /// Send an HTTP health check, for keepalived (exit code 0: passed, 8: failed, 4: no response)
    Probe(Probe),
    /// Change the addresses of members that have moved with their data; run it on each of them
    Move(Move),
}

/// Arguments of `local leave`.
#[derive(Clone, Debug, Args)]
pub struct Leave {
    /// Run as ExecStop of this systemd unit: skip the prompt, and do nothing if the unit is
    /// restarting or its daemon has already exited
    #[arg(long, value_name = "UNIT")]
    pub unit: Option<String>,
    /// Stop PostgreSQL anyway if the switchover takes longer than this
    #[arg(long, value_name = "TIME", value_parser = parse_duration, default_value = "30s")]
    pub timeout: Duration,
    /// Record this reason in the history
    #[arg(long, value_name = "TEXT")]
    pub reason: Option<String>,
}

/// Arguments of `local log-level`.
#[derive(Clone, Debug, Args)]
pub struct LogLevel {
    /// Set this level (error, warn, info, debug, trace) or filter (info,clusterd::raft=debug)
    #[arg(value_name = "LEVEL")]
    pub level: String,
}
