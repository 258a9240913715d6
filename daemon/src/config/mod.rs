//! This member's configuration file, which is read and validated once and then immutable.
//!
//! `file` and `file_tables` define the TOML schema, `read` loads it, and `validate` converts it to
//! [`Config`], reporting all problems at once. The daemon starts and creates nothing before that.
//! Cluster-wide settings that can change at run time are in `cluster_core::Settings`; the
//! `[settings]` table only provides their initial values.
//!
//! A secret can be given inline, in a separate file, or in the environment, which takes precedence:
//! `CLUSTERD_CLUSTER_SECRET`, `CLUSTERD_ADMIN_TOKEN`, `CLUSTERD_SUPERUSER_PASSWORD`,
//! `CLUSTERD_REPLICATION_PASSWORD`, `CLUSTERD_REWIND_PASSWORD`, `CLUSTERD_APP_PASSWORD`.
//! `CLUSTERD_ACCEPT_NO_FAILOVER=1` sets `accept_no_failover`.

pub mod archiving;
pub mod file;
mod file_tables;
pub mod inherited;
pub(crate) mod integrations;
mod key_copies;
pub mod load_record;
pub mod loaded;
pub mod masked;
mod read;
mod schema;
pub mod shared;
mod validate;

#[cfg(test)]
pub(crate) use validate::postgres::PROGRAMS;

use std::collections::BTreeMap;
use std::fmt;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use axum::http::HeaderMap;
use cluster_core::base::lease::Preset;
use cluster_core::features::notifications::callback::Kind;
use cluster_core::{Addresses, ClusterName, MemberKind, MemberName, Settings, Tags};
use cluster_postgres::PostgresOptions;
use ipnet::IpNet;

use super::raft::ListedMember;
use super::sys::telemetry::LogFormat;
use super::sys::tls::{SourceCas, Tls};
pub use cluster_host::Secret;
use file::ConfigFile;
pub use integrations::{
    BackupConfig, CallbackCommand, LocalPgbouncer, MirrorTarget, PgbouncerConfig, ReadRepository,
    Service, Severity, WebhookConfig,
};

/// Looks up an environment variable.
pub type Environment<'a> = &'a dyn Fn(&str) -> Option<String>;

/// This member's validated configuration.
#[derive(Clone, Debug)]
pub struct Config {
    /// Name of the cluster.
    pub cluster: ClusterName,
    /// This member's name.
    pub name: MemberName,
    /// Whether this member runs PostgreSQL or is a witness.
    pub kind: MemberKind,
    /// Directory of the daemon's own durable state. Absolute, never inside PGDATA.
    pub state_dir: PathBuf,
    /// The initial members, including this one, sorted by name.
    pub members: Vec<ListedMember>,
    /// Allows a cluster with only two voters, which cannot fail over.
    pub accept_no_failover: bool,
    /// With an empty Raft store, waits to be admitted instead of forming a cluster.
    pub join_only: bool,
    /// Raft's timers use this preset if it is faster than the cluster's.
    pub raft_preset: Option<Preset>,
    /// Listen addresses.
    pub listen: Listen,
    /// Headers added to every HTTP response.
    pub http_headers: HeaderMap,
    /// The addresses at which others reach this member.
    pub advertise: Addresses,
    /// Secrets and certificates.
    pub security: Security,
    /// This member's PostgreSQL; `None` on a witness.
    pub postgres: Option<PostgresOptions>,
    /// The keys of `[postgres]` that the control loops use. All are off on a witness.
    pub reconcile: ReconcileOptions,
    /// Whether `[postgres.parameters]` has the operator's own `archive_command`.
    pub has_external_archiver: bool,
    /// The operator's own `archive_command` and `restore_command`, by name.
    pub external_commands: [(&'static str, Option<String>); 2],
    /// The path of `clusterd-backup`.
    pub backup_binary: PathBuf,
    /// The guard process, which fences PostgreSQL when the lease expires.
    pub guard: GuardConfig,
    /// Backups and archived WAL.
    pub backup: Option<BackupConfig>,
    /// What `backup` is derived from.
    pub backup_sources: Box<inherited::BackupSources>,
    /// The repository of the upstream cluster, for a standby cluster.
    pub upstream_repository: Option<ReadRepository>,
    /// The callback commands.
    pub callbacks: BTreeMap<Kind, CallbackCommand>,
    /// The PgBouncer instances that are paused during a switchover or restart.
    pub pgbouncer: Option<PgbouncerConfig>,
    /// HTTP endpoints that receive events while this member is the Raft leader.
    pub webhooks: Vec<WebhookConfig>,
    /// This member's tags.
    pub tags: Tags,
    /// Logging.
    pub log: LogConfig,
    /// The initial cluster settings. Once the cluster has formed, the replicated settings apply.
    pub settings: Settings,
    /// Problems that do not prevent startup, each as `key: problem (hint)`.
    pub warnings: Vec<String>,
    /// The file with every default filled in, for `--dump-config`.
    effective: ConfigFile,
    /// The secrets that change while the daemon runs. The other fields have them as they were at its start.
    pub shared: shared::SharedSecrets,
    /// The files of root that PostgreSQL's user needs.
    key_copies: key_copies::KeyCopies,
    /// The values to redact.
    secrets: Vec<Secret>,
    /// The files from which secrets and certificates were read.
    credential_files: Vec<PathBuf>,
    /// The secrets in files that a different value in the environment overrides, by key.
    shadowed_secrets: BTreeMap<String, Secret>,
}

/// How the control loops treat this member's PostgreSQL.
#[derive(Clone, Copy, Debug, Default)]
pub struct ReconcileOptions {
    /// Allows a clone to remove the old data directory before the new one is complete.
    pub clone_in_place: bool,
    /// Whether to try the backup repository first when creating a standby.
    pub clone_from_backup: bool,
    /// How long after admitting clients a new primary analyzes its tables. `None`: never.
    pub analyze_delay: Option<Duration>,
    /// Prewarming of shared buffers; `None` if it is off.
    pub prewarm: Option<PrewarmConfig>,
}

/// Listen addresses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Listen {
    /// gRPC: Raft, peers, admin, discovery.
    pub grpc: SocketAddr,
    /// HTTP: health checks and metrics.
    pub http: SocketAddr,
}

/// Secrets and certificates.
#[derive(Clone, Debug)]
pub struct Security {
    /// The secret with which members authenticate each other.
    pub cluster_secret: Secret,
    /// A second secret that is accepted but not used, during a rotation.
    pub alternate_cluster_secret: Option<Secret>,
    /// The token required for operations that change the cluster. Without one, they are rejected.
    pub admin_token: Option<Secret>,
    /// A second admin token, accepted during a rotation.
    pub alternate_admin_token: Option<Secret>,
    /// Whether everything except health checks requires a role.
    pub require_viewer: bool,
    /// The certificates of an external PKI, for both listeners.
    pub tls: Option<Tls>,
    /// The CAs in `standby_cluster.ssl_ca`.
    pub source_cas: SourceCas,
    /// Whether the cluster enables built-in TLS by itself.
    pub builtin_tls: Option<bool>,
    /// Whether `tls_mode` is `accept` or `prefer`.
    pub allows_plain_text: bool,
    /// Whether a host that runs `clusterctl join` may receive the shared secrets.
    pub allow_join: bool,
    /// The networks from which changes are allowed; empty allows all.
    pub write_allowlist: Vec<IpNet>,
}

impl Security {
    /// Whether a cluster that this member forms uses built-in TLS.
    pub fn wants_builtin_tls(&self) -> bool {
        self.builtin_tls.unwrap_or(!self.allows_plain_text)
    }
}

/// How a standby loads the blocks in the primary's shared buffers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PrewarmConfig {
    /// The rate limit in bytes per second.
    pub rate: u64,
    /// The time between passes.
    pub interval: Duration,
}

/// Who starts the guard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GuardStarter {
    /// The daemon starts it in a new session if nothing is listening on the socket.
    Daemon,
    /// A service manager; the daemon waits for it.
    Service,
}

/// Where the guard creates its cgroup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CgroupConfig {
    /// Under the guard's own cgroup if possible, otherwise none.
    Auto,
    /// Do not use a cgroup.
    None,
    /// Under this directory.
    Below(PathBuf),
}

impl fmt::Display for CgroupConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            CgroupConfig::Auto => f.write_str("auto"),
            CgroupConfig::None => f.write_str("none"),
            CgroupConfig::Below(path) => write!(f, "{}", path.display()),
        }
    }
}

/// The guard process, which fences PostgreSQL when the lease expires.
#[derive(Clone, Debug)]
pub struct GuardConfig {
    /// Who starts the guard.
    pub started_by: GuardStarter,
    /// The guard binary; defaults to `clusterd-guard` next to the running executable.
    pub binary: Option<PathBuf>,
    /// The guard's socket.
    pub socket: PathBuf,
    /// The guard's cgroup. `Display` produces the guard's command-line argument.
    pub cgroup: CgroupConfig,
    /// The `SCHED_FIFO` priority, 1 to 99; 0 disables real-time scheduling.
    pub realtime_priority: u8,
    /// Watchdog device.
    pub watchdog: Option<PathBuf>,
    /// The timeout set on the watchdog device; zero keeps the device's default.
    pub watchdog_timeout: Duration,
}

/// Logging.
#[derive(Clone, Debug)]
pub struct LogConfig {
    /// The format of log lines.
    pub format: LogFormat,
    /// A level or filter directives (`info,super::raft=debug`).
    pub level: String,
    /// A directory to which the log is also written, in daily files.
    pub directory: Option<PathBuf>,
    /// The number of daily files to keep.
    pub keep: u32,
    /// Fields added to every line, in addition to the member and epoch.
    pub fields: BTreeMap<String, String>,
}

/// The configuration could not be loaded.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The file could not be read.
    #[error("could not read {path}")]
    Read {
        /// The path of the file.
        path: PathBuf,
        /// The I/O error.
        #[source]
        source: std::io::Error,
    },
    /// Invalid TOML, an unknown key or a value of the wrong type.
    #[error("{path}: {message}")]
    Syntax {
        /// The path of the file.
        path: PathBuf,
        /// The parser's message, with line and column.
        message: String,
    },
    /// The file was parsed but failed validation.
    #[error("invalid configuration in {place}:\n  {}", problems.join("\n  "))]
    Invalid {
        /// The files, each with the line of its first problem. `status` shows only this part.
        place: String,
        /// All problems, each as `key: problem (hint)`.
        problems: Vec<String>,
    },
}

impl Config {
    /// Loads and validates a file and its drop-ins (`FILE.d/*.toml`), or all `.toml` files of a
    /// directory. Files are read in name order, and later ones override earlier ones.
    ///
    /// # Errors
    /// A file could not be read or is invalid. All validation problems are listed.
    pub fn load(path: &Path, environment: Environment<'_>) -> Result<Self, Error> {
        let (
            file,
            read::Permissions {
                mut problems,
                warnings,
            },
        ) = read::file(path)?;
        match validate::check(file, environment) {
            Ok(mut config) if problems.is_empty() => {
                config.warnings.extend(warnings);
                Ok(config)
            }
            Ok(_) => Err(Error::invalid(path, problems)),
            Err(more) => {
                problems.extend(more);

                Err(Error::invalid(path, problems))
            }
        }
    }

    /// Returns the configuration as TOML, with defaults filled in and secrets masked.
    pub fn dump(&self) -> String {
        let mut text = toml::to_string_pretty(&self.effective)
            .unwrap_or_else(|error| format!("# could not serialize the configuration: {error}\n"));
        let inherited = &self.backup_sources.inherited;
        for (key, value) in inherited.settings.or(&inherited.members).rows() {
            text += &format!("# Inherited from the cluster: {key} = {value}\n");
        }
        text
    }

    /// Returns all values to redact: secrets, and parameters that may contain one.
    pub fn secrets(&self) -> Vec<String> {
        let secrets = self.secrets.iter();
        secrets
            .map(|secret| secret.expose().trim().to_owned())
            .collect()
    }
}

/// Looks up a variable in the process environment.
pub fn process_environment(name: &str) -> Option<String> {
    std::env::var(name).ok()
}

#[cfg(test)]
mod tests;
