//! Arguments of `site`.

pub mod handoff;
pub mod role;

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};

use crate::options::{ChangeArgs, WatchArgs};
use crate::units::parse_duration;

/// Site subcommands.
#[derive(Clone, Debug, Subcommand)]
pub enum SiteCommand {
    /// Pair an active cluster with a standby cluster, or update the addresses and keys of a pair
    Pair(Box<SitePair>),
    /// Make this cluster forget its paired site; its role does not change
    Unpair(ChangeArgs),
    /// Show this site's role, the state of the other site and the lag between them
    Status(WatchArgs),
    /// The commands that change a site's role.
    #[command(flatten)]
    Role(self::role::SiteRoleCommand),
}

/// Arguments of `site pair`.
#[derive(Clone, Debug, Default, Args)]
pub struct SitePair {
    /// Connect to these members of the other cluster (gRPC addresses)
    #[arg(long, required = true, value_name = "HOST:PORT", value_delimiter = ',')]
    pub other_endpoints: Vec<String>,
    /// Read the other cluster's admin token from this file
    #[arg(long, value_name = "PATH")]
    pub other_token_file: PathBuf,
    /// Verify the other cluster against the CA certificates in this file (default: as for this
    /// cluster)
    #[arg(long, value_name = "PATH")]
    pub other_tls_ca: Option<PathBuf>,
    /// Let the other site reach this cluster's daemons at these addresses (default: those that the
    /// members advertise)
    #[arg(long, value_name = "HOST:PORT", value_delimiter = ',')]
    pub peers: Vec<String>,
    /// Let the other site reach this cluster's PostgreSQL servers at these addresses (default:
    /// those that the members advertise)
    #[arg(long, value_name = "HOST:PORT", value_delimiter = ',')]
    pub postgres: Vec<String>,
    /// Admit this cluster's servers at the other site from these networks (default: the hosts that
    /// the members advertise)
    #[arg(long, value_name = "CIDR", value_delimiter = ',')]
    pub networks: Vec<String>,
    /// Like --peers, for the other cluster
    #[arg(long, value_name = "HOST:PORT", value_delimiter = ',')]
    pub other_peers: Vec<String>,
    /// Like --postgres, for the other cluster
    #[arg(long, value_name = "HOST:PORT", value_delimiter = ',')]
    pub other_postgres: Vec<String>,
    /// Like --networks, for the other cluster
    #[arg(long, value_name = "CIDR", value_delimiter = ',')]
    pub other_networks: Vec<String>,
    /// Wait this long for each site to receive the other's report
    #[arg(long, value_name = "TIME", value_parser = parse_duration, default_value = "30s")]
    pub timeout: Duration,
    /// Dry run and reason.
    #[command(flatten)]
    pub change: ChangeArgs,
}

/// Arguments of `demote-cluster`.
#[derive(Clone, Debug, Args)]
pub struct DemoteCluster {
    /// Follow the cluster with these hosts and PostgreSQL port, optionally through a replication
    /// slot
    #[arg(long, value_name = "HOST[,HOST…]:PORT [slot=NAME]")]
    pub to: String,
    /// Do not verify that the other cluster has all WAL; commits that it lacks can be lost
    #[arg(long)]
    pub force: bool,
    /// Dry run and reason.
    #[command(flatten)]
    pub change: ChangeArgs,
    /// Wait this long for the demotion to finish, e.g. 30, 30s, 5min
    #[arg(long, value_name = "TIME", value_parser = parse_duration, default_value = "60s")]
    pub timeout: Duration,
}

/// Arguments of `promote-cluster`.
#[derive(Clone, Debug, Args)]
pub struct PromoteCluster {
    /// Proceed although the paired site has more WAL and no primary
    #[arg(long)]
    pub accept_wal_loss: bool,
    /// Dry run and reason.
    #[command(flatten)]
    pub change: ChangeArgs,
    /// Wait this long for a primary, e.g. 30, 30s, 5min
    #[arg(long, value_name = "TIME", value_parser = parse_duration, default_value = "60s")]
    pub timeout: Duration,
}
