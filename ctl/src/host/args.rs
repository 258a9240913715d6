//! The options that describe this host.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;

use crate::units::parse_duration;

/// Describes the host that becomes a member.
#[derive(Clone, Debug, Default, Args)]
pub struct HostArgs {
    /// Name this member (default: the short host name)
    #[arg(long, value_name = "NAME")]
    pub name: Option<String>,
    /// Have other hosts connect to this IP address or host name (default: detected)
    #[arg(long, value_name = "HOST")]
    pub address: Option<String>,
    /// Place this member in a failure domain, such as a room; commits then reach two zones
    #[arg(long, value_name = "ZONE", value_parser = parse_zone)]
    pub zone: Option<String>,
    /// Use the PostgreSQL binaries in this directory (default: detected)
    #[arg(long, value_name = "DIR")]
    pub bin_dir: Option<PathBuf>,
    /// Use this data directory (default: /var/lib/postgresql/MAJOR/main, on RHEL /var/lib/pgsql/MAJOR/data)
    #[arg(long, value_name = "DIR")]
    pub data_dir: Option<PathBuf>,
    /// Show what would be done, and change nothing
    #[arg(long)]
    pub dry_run: bool,
    /// Stop waiting for the member after this time; repeat the command to continue
    #[arg(long, value_name = "TIME", value_parser = parse_duration, default_value = "10min")]
    pub timeout: Duration,
}

fn parse_zone(text: &str) -> Result<String, &'static str> {
    let zone = text.trim();
    if zone.is_empty() || zone.contains(char::is_control) {
        return Err("expected a name, such as room-a");
    }
    Ok(zone.to_owned())
}
