//! Arguments of `upgrade`.

use std::time::Duration;

use clap::{Args, Subcommand};

use crate::options::{ChangeArgs, WatchArgs};
use crate::units::parse_duration;

/// Arguments of `upgrade`.
#[derive(Clone, Debug, Args)]
#[command(args_conflicts_with_subcommands = true, subcommand_negates_reqs = true)]
pub struct Upgrade {
    /// The subcommand to run; without one, an upgrade is started.
    #[command(subcommand)]
    pub command: Option<UpgradeCommand>,
    /// Upgrade to this major version, which must be installed on every database host
    #[arg(long, value_name = "MAJOR", required = true)]
    pub to: Option<u32>,
    /// Keep the old data on the primary instead of on a standby; the outage then includes a copy
    /// of the database
    #[arg(long)]
    pub copy: bool,
    /// Dry run and reason.
    #[command(flatten)]
    pub change: ChangeArgs,
    /// Wait this long for the checks, and again for the upgrade, e.g. 30min, 6h
    #[arg(long, value_name = "TIME", value_parser = parse_duration, default_value = "24h")]
    pub timeout: Duration,
    /// Return as soon as the checks have passed and the upgrade has started
    #[arg(long)]
    pub no_wait: bool,
}

/// Upgrade subcommands.
#[derive(Clone, Debug, Subcommand)]
pub enum UpgradeCommand {
    /// Show the latest upgrade
    Status(WatchArgs),
    /// Cancel the upgrade, or return to the old version and its data
    Undo(ChangeArgs),
    /// Return to the new version, if the only copy of the old data was lost during an undo
    Redo(ChangeArgs),
    /// Keep the new version and delete the old data directories
    Confirm {
        /// Dry run and reason.
        #[command(flatten)]
        change: ChangeArgs,
        /// Wait this long for the backup of the new database to be taken and verified
        #[arg(long, value_name = "TIME", value_parser = parse_duration, default_value = "24h")]
        timeout: Duration,
    },
}
