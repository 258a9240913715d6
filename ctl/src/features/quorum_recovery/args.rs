//! Arguments of `recover`.

use std::time::Duration;

use clap::Args;

use crate::units::parse_duration;

/// Arguments of `recover`.
#[derive(Clone, Debug, Args)]
pub struct Recover {
    /// Remove these permanently lost members, comma-separated; all others must be running
    #[arg(long, required = true, value_delimiter = ',', value_name = "MEMBER")]
    pub lost: Vec<String>,
    /// Attest that the lost hosts are powered off or blocked from all clients, and will stay so when the network returns
    #[arg(long, required_unless_present = "dry_run")]
    pub fenced: bool,
    /// Proceed although the WAL archive is unreadable or has commits that cannot be replayed
    #[arg(long)]
    pub accept_archive_loss: bool,
    /// Proceed although the paired site or the archive has WAL that the new primary would lack
    #[arg(long)]
    pub accept_wal_loss: bool,
    /// Show the plan and change nothing
    #[arg(long)]
    pub dry_run: bool,
    /// Wait this long for a primary, e.g. 30s, 5min, 2h
    #[arg(long, value_name = "TIME", value_parser = parse_duration, default_value = "10min")]
    pub timeout: Duration,
    /// Record this reason in the history
    #[arg(long, value_name = "TEXT")]
    pub reason: Option<String>,
}
