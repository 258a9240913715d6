//! The arguments of the commands for backups.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use clap::Subcommand;
use cluster_core::features::backups::state::run::VerifyLevel;

use crate::options::ChangeArgs;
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

/// Subcommands of `backup`.
#[derive(Clone, Debug, Subcommand)]
pub enum BackupCommand {
    /// Turn on WAL archiving and scheduled backups on every member, and take the first backup
    Enable(EnableBackups),
    /// Turn off WAL archiving and scheduled backups; the repository is kept
    Disable(Rollout),
    /// Take a base backup from a standby, or from the primary if there is no standby
    Create(CreateBackup),
    /// List the backups in the repository
    List,
    /// Check that a backup can be restored, by default with a test restore on a standby's host
    Verify(VerifyBackup),
    /// Delete the backups and WAL that retention no longer requires
    Prune(PruneBackups),
}

/// Arguments of `backup verify`.
#[derive(Clone, Debug, Args)]
pub struct VerifyBackup {
    /// Verify this backup (default: the latest)
    #[arg(long, value_name = "BACKUP")]
    pub backup: Option<String>,
    /// Verify to this depth: files, archive, start or replay (default: the setting verify_level)
    #[arg(long, value_name = "LEVEL")]
    pub level: Option<VerifyLevel>,
    /// Member, dry run, reason and timeout.
    #[command(flatten)]
    pub job: RepositoryJob,
}

/// Arguments of `backup prune`.
#[derive(Clone, Debug, Args)]
pub struct PruneBackups {
    /// Keep point-in-time recovery possible this far back (default: the setting keep_window)
    // Unlike a timeout, this needs a unit: `7` must not be read as seconds.
    #[arg(long, value_name = "TIME", value_parser = cluster_core::base::units::duration)]
    pub keep_window: Option<Duration>,
    /// Keep at least this many backups (default: the setting keep_at_least)
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u32).range(1..))]
    pub keep_at_least: Option<u32>,
    /// Member, dry run, reason and timeout.
    #[command(flatten)]
    pub job: RepositoryJob,
}

/// Options of `backup verify` and `backup prune`.
#[derive(Clone, Debug, Args)]
#[command(mut_arg("reason", |reason| reason.help("Record this reason in the audit log")))]
pub struct RepositoryJob {
    /// Run on this member (default: one that can read the repository, preferably a standby)
    #[arg(long, value_name = "NAME")]
    pub member: Option<String>,
    /// Dry run and reason.
    #[command(flatten)]
    pub change: ChangeArgs,
    /// Wait this long for the result, e.g. 30min, 6h; the job continues afterwards
    #[arg(long, value_name = "TIME", value_parser = parse_duration, default_value = "24h")]
    pub timeout: Duration,
}

/// Arguments of `backup create`.
#[derive(Clone, Debug, Args)]
pub struct CreateBackup {
    /// Take the backup from this member
    #[arg(long, value_name = "NAME")]
    pub member: Option<String>,
    /// Take a full backup, regardless of the settings
    #[arg(long, group = "type")]
    pub full: bool,
    /// Store the blocks changed since the latest full backup
    #[arg(long, group = "type")]
    pub differential: bool,
    /// Store the blocks changed since the latest backup
    #[arg(long, group = "type")]
    pub incremental: bool,
    /// Record this reason in the member's log
    #[arg(long, value_name = "TEXT")]
    pub reason: Option<String>,
}
