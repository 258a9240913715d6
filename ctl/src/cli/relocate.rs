//! Arguments of `local move`.

use std::time::Duration;

use clap::Args;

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
