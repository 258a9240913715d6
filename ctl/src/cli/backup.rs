//! Arguments of `backup enable` and `backup disable`.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;

use super::ChangeArgs;
use crate::units::parse_duration;

/// Arguments of `backup enable`.
#[derive(Clone, Debug, Args)]
pub struct EnableBackups {
    /// Use this shared directory, object store (s3://, gs://, az://) or pgbackrest:STANZA
    pub repository: String,
    /// Give every member the object store's options and credentials in this TOML file
    #[arg(long, value_name = "FILE")]
    pub credentials: Option<PathBuf>,
    /// Authenticate to the object store with each host's cloud role
    #[arg(long)]
    pub host_role: bool,
    /// Encrypt for this public key; repeatable (default: keep the current ones)
    #[arg(long, value_name = "KEY")]
    pub recipient: Vec<String>,
    /// Encrypt for the private key in this file, and give it to every database member, so that the
    /// cluster can verify, prune and restore
    #[arg(long, value_name = "FILE")]
    pub identity: Option<PathBuf>,
    /// Add an off-site copy in this directory or object store
    #[arg(long, value_name = "REPOSITORY")]
    pub copy: Option<String>,
    /// Give every member the copy's options and credentials in this TOML file
    #[arg(long, value_name = "FILE", requires = "copy")]
    pub copy_credentials: Option<PathBuf>,
    /// Take the repository and its copies from the cluster that owns them, which must be gone for good
    #[arg(long)]
    pub take_over: bool,
    /// Dry run, reason and timeout.
    #[command(flatten)]
    pub rollout: Rollout,
}

/// Options of a change of the backup configuration.
#[derive(Clone, Debug, Args)]
pub struct Rollout {
    /// Dry run and reason.
    #[command(flatten)]
    pub change: ChangeArgs,
    /// Wait this long for each member to apply the change
    #[arg(long, value_name = "TIME", value_parser = parse_duration, default_value = "5min")]
    pub timeout: Duration,
}
