//! Arguments of `init`, `unmanage` and `import-patroni`.

pub mod join;

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;

use crate::host::args::HostArgs;
use crate::units::parse_duration;

/// The arguments of `init --restore`.
#[derive(Clone, Debug, Args, serde::Serialize)]
pub struct RestoreArgs {
    /// Restore the data and the settings from this backup repository; without --take-over, it is
    /// only read
    #[arg(id = "restore", long = "restore", value_name = "REPOSITORY", conflicts_with_all = ["adopt", "follow"])]
    pub repository: Option<String>,
    /// Restore up to this time, e.g. "2026-11-21 10:00:00 UTC" (default: the end of the archive)
    #[arg(long, value_name = "TIME", requires = "restore")]
    pub to: Option<String>,
    /// Replace the lost cluster, and continue its backups in the same repository
    #[arg(long, requires = "restore")]
    pub take_over: bool,
    /// Read the object store's options and credentials, or pgBackRest's configuration, from this file
    #[arg(long, value_name = "FILE", requires = "restore")]
    #[serde(skip)]
    pub credentials: Option<PathBuf>,
    /// Decrypt the repository with the private key in this file
    #[arg(long, value_name = "FILE", requires = "restore")]
    #[serde(skip)]
    pub identity: Option<PathBuf>,
    /// Restore the database with this system identifier, if the repository has several
    #[arg(long, value_name = "IDENTIFIER", requires = "restore")]
    pub database: Option<u64>,
    /// Stop where WAL is missing before the target, and discard the later commits
    #[arg(long, requires = "restore")]
    pub stop_at_gap: bool,
}

/// Arguments of `init`.
#[derive(Clone, Debug, Args)]
pub struct Init {
    /// Name the cluster (default: main)
    #[arg(long, value_name = "NAME")]
    pub cluster: Option<String>,
    /// Use this timing preset (default: lan, or the active site's)
    #[arg(long, value_name = "PRESET", value_parser = ["fast", "lan", "wan"])]
    pub preset: Option<String>,
    /// Accept password logins from this network; repeatable (default: this host's subnet, or
    /// the active site's rules)
    #[arg(long, value_name = "CIDR", value_delimiter = ',')]
    pub allow: Vec<String>,
    /// Make the PostgreSQL cluster on this host, or Patroni's primary, the first primary, with one
    /// restart
    #[arg(long)]
    pub adopt: bool,
    /// Create a passive site of the cluster on which `invite --site` printed this string. Omit the
    /// string to paste or pipe it
    #[arg(
        long,
        value_name = "STRING",
        num_args = 0..=1,
        default_missing_value = "-",
        requires = "cluster",
        conflicts_with = "adopt"
    )]
    pub follow: Option<String>,
    /// The backup to start from.
    #[command(flatten)]
    pub restore: RestoreArgs,
    /// The options shared with `join`.
    #[command(flatten)]
    pub host: HostArgs,
}

/// Arguments of `unmanage`.
#[derive(Clone, Debug, Args)]
pub struct Unmanage {
    /// Release a standby or a witness, after the primary
    #[arg(long)]
    pub standby: bool,
    /// Do not return to Patroni, although this host came from it
    #[arg(long)]
    pub without_patroni: bool,
    /// Read the member's configuration from this file
    #[arg(
        long,
        value_name = "FILE",
        default_value = "/etc/clusterd/clusterd.toml"
    )]
    pub config: PathBuf,
    /// Show what would be done, and change nothing
    #[arg(long)]
    pub dry_run: bool,
    /// Stop waiting for PostgreSQL or Patroni after this time; repeat the command to continue
    #[arg(long, value_name = "TIME", value_parser = parse_duration, default_value = "10min")]
    pub timeout: Duration,
}

/// Arguments of `import-patroni`.
#[derive(Clone, Debug, Args)]
pub struct ImportPatroni {
    /// Read this member's Patroni configuration file or directory
    #[arg(value_name = "PATRONI.YML")]
    pub file: PathBuf,
    /// List all members of the new cluster, comma-separated:
    /// db1=10.0.0.1,db2=10.0.0.2,db3=10.0.0.3:witness
    #[arg(
        long,
        required = true,
        value_delimiter = ',',
        value_name = "NAME=HOST[:PORT][:witness]"
    )]
    pub members: Vec<String>,
    /// Read the output of `patronictl show-config` from this file (default: use bootstrap.dcs)
    #[arg(long, value_name = "FILE")]
    pub dynamic: Option<PathBuf>,
    /// Write the configuration, the secrets and the list of unconverted settings to this new
    /// directory
    #[arg(long, value_name = "FOLDER", default_value = "clusterd-config")]
    pub folder: PathBuf,
}
