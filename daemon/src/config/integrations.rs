//! Validated configuration of the integrations: callbacks, webhooks, PgBouncer and backup
//! repositories.

use std::path::PathBuf;
use std::time::Duration;

pub use cluster_core::features::notifications::state::{Service, Severity};
use cluster_host::Secret;

/// An HTTP endpoint that receives events.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WebhookConfig {
    /// The name used in the log.
    pub name: String,
    /// The payload format.
    pub format: Service,
    /// The endpoint URL.
    pub url: String,
    /// The service's API key, or a bearer token for the `json` format.
    pub key: Option<Secret>,
    /// The minimum severity of the events to send.
    pub min_severity: Severity,
}

impl WebhookConfig {
    /// The error does not quote the URL, which may be a secret.
    pub(crate) fn check_url(url: &str) -> Result<(), &'static str> {
        match reqwest::Url::parse(url) {
            Ok(url) if ["http", "https"].contains(&url.scheme()) && url.has_host() => Ok(()),
            Ok(_) | Err(_) => Err("not a valid URL (example: https://host/path)"),
        }
    }
}

/// The PgBouncer instances that are paused during a switchover or restart.
#[derive(Clone, Debug)]
pub struct PgbouncerConfig {
    /// The `host:port` of each instance.
    pub addresses: Vec<String>,
    /// The admin console user.
    pub user: String,
    /// The admin console password; `None` if PgBouncer does not require one.
    pub password: Option<Secret>,
    /// How long a switchover or restart waits for transactions to end.
    pub pause_limit: Duration,
    /// The instance on this host that connects directly to the primary.
    pub local: Option<LocalPgbouncer>,
}

/// A PgBouncer on this host whose configuration includes a file written by clusterd.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LocalPgbouncer {
    /// The `host:port` of its admin console.
    pub address: String,
    /// The file in which clusterd writes the primary's address.
    pub include_file: PathBuf,
}

/// The repository for base backups and archived WAL.
#[derive(Clone, Debug)]
pub struct BackupConfig {
    /// An absolute directory path or an object store URL.
    pub repository: String,
    /// Repository options: credentials file, public keys and rate limit.
    pub options: cluster_backup::Options,
    /// How to read it.
    pub read: ReadRepository,
    /// Credentials for pruning.
    pub prune_credentials: Option<PathBuf>,
    /// Interval at which partial WAL segments are uploaded; zero archives only complete segments.
    pub stream_interval: Duration,
    /// Interval at which the archive is checked for WAL gaps; zero disables the check.
    pub audit_interval: Duration,
    /// Mirrors of this repository.
    pub copies: Vec<MirrorTarget>,
}

impl BackupConfig {
    /// Whether this member can read the repository, which needs an identity if it is encrypted.
    pub fn is_readable(&self) -> bool {
        self.options.recipients.is_empty() || self.read.identity.is_some()
    }
}

/// A repository that is only read from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReadRepository {
    /// An absolute directory path or an object store URL.
    pub repository: String,
    /// Credentials with read access.
    pub credentials: Option<PathBuf>,
    /// The private key for decryption.
    pub identity: Option<PathBuf>,
}

/// A mirror of the backup repository.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MirrorTarget {
    /// An absolute directory path or an object store URL.
    pub repository: String,
    /// Credentials with list and write access.
    pub credentials: Option<PathBuf>,
    /// The delay between the end of one synchronization and the start of the next.
    pub interval: Duration,
}

/// A callback command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CallbackCommand {
    /// The absolute path of the executable, and the arguments that precede those added by clusterd.
    pub command: Vec<String>,
    /// After this time the command's process group is killed.
    pub time_limit: Duration,
}
