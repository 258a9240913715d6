//! The arguments of the commands for the status.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;

use crate::options::WatchArgs;
use crate::units::parse_duration;

/// Arguments of `logs`.
#[derive(Clone, Debug, Args)]
pub struct Logs {
    /// Show this many of the last lines
    #[arg(short = 'n', long, value_name = "N", default_value_t = 100)]
    pub lines: usize,
    /// Print new lines until interrupted, across log rotations and restarts
    #[arg(short, long)]
    pub follow: bool,
    /// Ask this member's daemon for the end of its log, from any host; requires the admin role
    #[arg(long, value_name = "NAME", conflicts_with = "follow")]
    pub member: Option<String>,
    /// Read the daemon's configuration from this file or directory [default:
    /// /etc/clusterd/clusterd.toml]
    #[arg(
        long,
        value_name = "PATH",
        env = "CLUSTERD_CONFIG",
        hide_env_values = true
    )]
    pub config: Option<PathBuf>,
}

/// Arguments of `sessions`.
#[derive(Clone, Debug, Args)]
pub struct Sessions {
    /// Show the sessions of this member [default: the primary]
    #[arg(long, value_name = "NAME")]
    pub member: Option<String>,
    /// Show at most this many sessions, up to 200
    #[arg(
        short = 'n',
        long,
        value_name = "COUNT",
        default_value_t = 20,
        value_parser = clap::value_parser!(u32).range(1..=200)
    )]
    pub limit: u32,
    /// Show the text of each statement, which can contain rows and secrets; requires the admin role
    #[arg(long)]
    pub statements: bool,
}

/// Arguments of `status`.
#[derive(Clone, Copy, Debug, Args)]
pub struct StatusArgs {
    /// Also show the lease, synchronous replication, failover candidates and latest decisions
    #[arg(short, long)]
    pub verbose: bool,
    /// Refresh interval.
    #[command(flatten)]
    pub watch: WatchArgs,
}

/// Arguments of `list`.
#[derive(Clone, Copy, Debug, Args)]
pub struct List {
    /// Show all columns, including empty ones and the reason for a pending restart
    #[arg(short, long)]
    pub extended: bool,
    /// Print the current time above the table
    #[arg(short, long)]
    pub timestamp: bool,
    /// Refresh interval.
    #[command(flatten)]
    pub watch: WatchArgs,
}

/// Arguments of `explain`.
#[derive(Clone, Debug, Args)]
pub struct Explain {
    /// Explain why this member is not promotable or not synchronous, and what it is waiting for
    #[arg(value_name = "MEMBER")]
    pub member: Option<String>,
    /// Refresh interval.
    #[command(flatten)]
    pub watch: WatchArgs,
}

/// Arguments of `bundle`.
#[derive(Clone, Debug, Args)]
pub struct Bundle {
    /// Write the bundle to this file, which must end in .tar.zst and must not exist
    #[arg(value_name = "FILE.tar.zst")]
    pub file: Option<PathBuf>,
}

/// Arguments of `wait`.
#[derive(Clone, Debug, Args)]
#[group(id = "what", required = true, multiple = true, args = ["healthy", "primary", "streaming"])]
pub struct Wait {
    /// Wait until a primary accepts writes, all standbys stream, the synchronous standbys are
    /// stable and no check fails
    #[arg(long)]
    pub healthy: bool,
    /// Wait until this member is the primary and accepts writes
    #[arg(long, value_name = "NAME")]
    pub primary: Option<String>,
    /// Wait until every standby streams from the current primary
    #[arg(long)]
    pub streaming: bool,
    /// Wait until any member is the primary and accepts writes
    #[arg(long)]
    pub open: bool,
    /// Wait at most this long, e.g. 30, 30s, 5min
    #[arg(long, value_name = "TIME", value_parser = parse_duration, default_value = "60s")]
    pub timeout: Duration,
}

/// Arguments of `local probe`.
#[derive(Clone, Debug, Args)]
pub struct Probe {
    /// The path, such as /primary or /endpoint
    pub path: String,
    /// Send it to this HTTP address
    #[arg(long, value_name = "HOST:PORT", default_value = "127.0.0.1:8008")]
    pub address: String,
    /// Wait this long for the response, e.g. 500ms, 5s
    #[arg(long, value_name = "TIME", value_parser = parse_duration, default_value = "1s")]
    pub timeout: Duration,
}
