//! The arguments of the commands for scrubs.

use std::time::Duration;

use clap::Args;

use crate::units::parse_duration;

/// Arguments of `scrub`.
#[derive(Clone, Debug, Args)]
pub struct Scrub {
    /// Show the latest results without starting a scrub
    #[arg(long, conflicts_with_all = ["no_wait", "reason"])]
    pub status: bool,
    /// Return as soon as the request is recorded
    #[arg(long)]
    pub no_wait: bool,
    /// Wait this long for the results, e.g. 30s, 5min, 2h
    #[arg(long, value_name = "TIME", value_parser = parse_duration, default_value = "24h")]
    pub timeout: Duration,
    /// Record this reason in the history
    #[arg(long, value_name = "TEXT")]
    pub reason: Option<String>,
}
