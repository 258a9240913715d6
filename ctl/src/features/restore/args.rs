//! Arguments of `restore`.

use std::time::Duration;

use clap::{Args, Subcommand};

use crate::options::{ChangeArgs, WatchArgs};
use crate::units::parse_duration;

/// Arguments of `restore`.
#[derive(Clone, Debug, Args)]
#[command(args_conflicts_with_subcommands = true, subcommand_negates_reqs = true)]
pub struct Restore {
    /// The subcommand to run; without one, a restore is started.
    #[command(subcommand)]
    pub command: Option<RestoreCommand>,
    /// The recovery target.
    #[command(flatten)]
    pub target: RestoreTarget,
    /// Restore from this backup (default: the latest one completed before the target)
    #[arg(long, value_name = "BACKUP")]
    pub backup: Option<String>,
    /// Restore on this member, which becomes the new primary (default: a standby)
    #[arg(long, value_name = "NAME")]
    pub member: Option<String>,
    /// Leave the cluster untouched and start a temporary read-only copy on a member's host
    #[arg(long, group = "part", conflicts_with_all = ["dry_run", "no_wait"])]
    pub sandbox: bool,
    /// Bring back only this table, beside the current one if that exists (repeatable)
    #[arg(long, value_name = "NAME", group = "part", conflicts_with_all = ["dry_run", "no_wait", "member", "keep_for"])]
    pub table: Vec<String>,
    /// Find the tables in this database (default: the application's), or restore only it into the sandbox (repeatable)
    #[arg(long, value_name = "NAME", requires = "part", conflicts_with_all = ["dry_run", "no_wait"])]
    pub database: Vec<String>,
    /// Remove the sandbox after this time, e.g. 30min, 6h (at most a week)
    #[arg(long, value_name = "TIME", value_parser = parse_duration, default_value = "2h", requires = "sandbox")]
    pub keep_for: Duration,
    /// Dry run and reason.
    #[command(flatten)]
    pub change: ChangeArgs,
    /// Wait this long for the restore, e.g. 30min, 6h
    #[arg(long, value_name = "TIME", value_parser = parse_duration, default_value = "24h")]
    pub timeout: Duration,
    /// Return as soon as the request is recorded
    #[arg(long)]
    pub no_wait: bool,
}

/// The recovery target; exactly one is required.
#[derive(Clone, Debug, Args)]
#[group(required = true, multiple = false)]
pub struct RestoreTarget {
    /// Recover up to and including this time: "2026-11-21 10:00:00 UTC", "15 minutes ago"
    #[arg(long, value_name = "TIME")]
    pub to: Option<String>,
    /// Recover up to and including this LSN
    #[arg(long, value_name = "LSN")]
    pub lsn: Option<String>,
    /// Recover up to and including this transaction
    #[arg(long, value_name = "XID")]
    pub xid: Option<u64>,
    /// Recover up to this named restore point
    #[arg(long, value_name = "NAME")]
    pub name: Option<String>,
    /// Recover to the end of the WAL archive
    #[arg(long)]
    pub latest: bool,
}

/// Subcommands of `restore`.
#[derive(Clone, Debug, Subcommand)]
pub enum RestoreCommand {
    /// Show the progress of the restore and what it is waiting for
    Status(WatchArgs),
    /// Keep the restored data, delete the pre-restore data directories, and let scheduled jobs run
    Confirm(ChangeArgs),
    /// Cancel the restore, or revert to the pre-restore data directories
    Undo(ChangeArgs),
    /// List the running sandboxes
    Sandboxes,
    /// Stop a sandbox and remove it
    StopSandbox {
        /// Stop the sandbox with this ID
        #[arg(value_name = "ID")]
        id: String,
    },
}
