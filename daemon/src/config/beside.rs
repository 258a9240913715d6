//! What there is beside PostgreSQL: programs of the operator, endpoints, poolers, the repository of backups.

use std::path::PathBuf;
use std::time::Duration;

use super::secret::Secret;
use crate::webhooks::payload::Severity;

/// What an endpoint understands.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WebhookFormat {
    /// The event as `/events` has it.
    Json,
    /// Events API v2.
    Pagerduty,
    /// Alert API.
    Opsgenie,
}

/// An endpoint that events are sent to.
#[derive(Clone, Debug)]
pub struct WebhookConfig {
    /// What it is called in the log.
    pub name: String,
    /// What it understands.
    pub format: WebhookFormat,
    /// Where to.
    pub url: String,
    /// The service's key; of `json` a bearer token.
    pub key: Option<Secret>,
    /// Events at least as grave.
    pub least: Severity,
}

/// PgBouncers that are paused around a switchover.
#[derive(Clone, Debug)]
pub struct PgbouncerConfig {
    /// `host:port` of each.
    pub addresses: Vec<String>,
    /// Who gives the commands.
    pub user: String,
    /// None: their `pg_hba` or `auth_type` asks for none.
    pub password: Option<Secret>,
    /// How long a switchover waits for transactions to end.
    pub pause_limit: Duration,
    /// The one of this host that leads to the primary itself.
    pub local: Option<LocalPgbouncer>,
}

/// A PgBouncer on this host whose configuration includes a file of clusterd's.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LocalPgbouncer {
    /// `host:port` of its admin console.
    pub address: String,
    /// The file.
    pub include_file: PathBuf,
}

/// Where backups and archived WAL go.
#[derive(Clone, Debug)]
pub struct BackupConfig {
    /// An absolute path of a directory, or the URL of an object store.
    pub repository: String,
    /// What it is opened with: file of credentials, public keys, rate.
    pub options: cluster_backup::Options,
    /// Credentials with which scheduled verifications read; none: those of the options.
    pub read_credentials: Option<PathBuf>,
    /// Credentials with which scheduled prunings delete; none: those of the options.
    pub prune_credentials: Option<PathBuf>,
    /// The private key that opens what is encrypted.
    pub identity: Option<PathBuf>,
    /// How often what was written since is sent; zero: with its segment only.
    pub stream_interval: Duration,
    /// How often the archive is looked at for holes; zero: never.
    pub audit_interval: Duration,
    /// The program that PostgreSQL archives with.
    pub binary: PathBuf,
    /// Other repositories that are kept as copies of this one.
    pub copies: Vec<CopyConfig>,
}

/// A repository that is only read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReadRepository {
    /// An absolute path of a directory, or the URL of an object store.
    pub repository: String,
    /// Credentials that may read.
    pub credentials: Option<PathBuf>,
    /// The private key that opens what is encrypted.
    pub identity: Option<PathBuf>,
    /// The program that PostgreSQL fetches with.
    pub binary: PathBuf,
}

/// Another repository that is kept as a copy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CopyConfig {
    /// An absolute path of a directory, or the URL of an object store.
    pub repository: String,
    /// Credentials that may list and put there.
    pub credentials: Option<PathBuf>,
    /// How long after one copying the next begins.
    pub interval: Duration,
}

/// A program of the operator.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CallbackProgram {
    /// Its absolute path, and the arguments that come before clusterd's.
    pub command: Vec<String>,
    /// After this it is killed with its process group.
    pub time_limit: Duration,
}

/// `archive_command` and `restore_command` from `[postgres.parameters]`. They may contain credentials.
#[derive(Clone, Debug)]
pub struct ExternalArchiver {
    /// Run by the primary for each WAL file.
    pub archive_command: Option<Secret>,
    /// Run by a standby for WAL that the primary no longer has.
    pub restore_command: Option<Secret>,
    /// `clusterd-backup`, which runs them.
    pub binary: PathBuf,
}
