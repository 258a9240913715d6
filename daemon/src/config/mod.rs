//! This member's configuration file, which is read and validated once and then immutable.
//!
//! `file` and `file_tables` define the TOML schema, `read` loads it, and `validate` converts it to
//! [`Config`], reporting all problems at once. The daemon starts and creates nothing before that.
//! Cluster-wide settings that can change at run time are in `cluster_core::model::Settings`; the
//! `[settings]` table only provides their initial values.
//!
//! A secret can be given inline, in a separate file, or in the environment, which takes precedence:
//! `CLUSTERD_CLUSTER_SECRET`, `CLUSTERD_ADMIN_TOKEN`, `CLUSTERD_SUPERUSER_PASSWORD`,
//! `CLUSTERD_REPLICATION_PASSWORD`, `CLUSTERD_REWIND_PASSWORD`, `CLUSTERD_APP_PASSWORD`.
//! `CLUSTERD_ACCEPT_NO_FAILOVER=1` sets `accept_no_failover`.

pub mod file;
mod file_tables;
mod integrations;
mod read;
pub mod units;
mod validate;

#[cfg(test)]
pub(crate) use validate::postgres::PROGRAMS;

use std::collections::BTreeMap;
use std::fmt;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use axum::http::HeaderMap;
use cluster_core::model::cluster::lease::Preset;
use cluster_core::model::{Addresses, ClusterName, MemberKind, MemberName, Settings, Tags};
use ipnet::IpNet;

pub use cluster_host::Secret;
use file::ConfigFile;
pub use integrations::{
    BackupConfig, CallbackConfig, ExternalArchiver, LocalPgbouncer, MirrorConfig, PgbouncerConfig,
    ReadRepository, Severity, WebhookConfig, WebhookFormat,
};

use crate::sys::tls::Tls;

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
    pub postgres: Option<PostgresConfig>,
    /// How a new cluster is bootstrapped.
    pub bootstrap: BootstrapConfig,
    /// The guard process, which fences PostgreSQL when the lease expires.
    pub guard: GuardConfig,
    /// Backups and archived WAL.
    pub backup: Option<BackupConfig>,
    /// The repository of the upstream cluster, for a standby cluster.
    pub upstream_repository: Option<ReadRepository>,
    /// The callback commands, by callback name.
    pub callbacks: BTreeMap<&'static str, CallbackConfig>,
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
}

/// How a new cluster is bootstrapped. Locale, encoding and WAL segment size are in
/// [`PostgresConfig`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BootstrapConfig {
    /// Additional `initdb` options.
    pub initdb_options: Vec<String>,
    /// A command that replaces `initdb`, if not empty.
    pub command: Vec<String>,
    /// SQL files to run in the new cluster.
    pub post_sql: Vec<PathBuf>,
    /// A command to run after `post_sql`, if not empty.
    pub post_command: Vec<String>,
    /// The timeout of a bootstrap command.
    pub time_limit: Duration,
    /// The `clusterd-backup` command line that bootstraps from a backup, if not empty.
    pub restore: Vec<String>,
}

/// An initial member of the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ListedMember {
    /// The member's name.
    pub name: MemberName,
    /// Whether the member runs PostgreSQL or is a witness.
    pub kind: MemberKind,
    /// The member's gRPC address, `host:port`.
    pub peer: String,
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
    /// Whether the cluster enables built-in TLS by itself.
    pub builtin_tls: bool,
    /// Whether a host that runs `clusterctl join` may receive the shared secrets.
    pub allow_join: bool,
    /// The passphrase of the TLS key, kept so that it can be redacted.
    pub tls_key_password: Option<Secret>,
    /// The networks from which changes are allowed; empty allows all.
    pub write_allowlist: Vec<IpNet>,
}

/// A database role and its password.
#[derive(Clone, Debug)]
pub struct RoleConfig {
    /// The role name.
    pub name: String,
    /// The role's password.
    pub password: Secret,
}

/// An application's database, created at bootstrap.
#[derive(Clone, Debug)]
pub struct AppConfig {
    /// The database's name.
    pub database: String,
    /// The role that owns it.
    pub owner: RoleConfig,
}

/// TLS options for replication and rewind connections, as libpq parameters.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReplicationTls {
    /// `sslmode`; `None` uses libpq's default.
    pub sslmode: Option<String>,
    /// `sslcert`.
    pub certificate: Option<PathBuf>,
    /// `sslkey`.
    pub key: Option<PathBuf>,
    /// `sslrootcert`.
    pub authority: Option<PathBuf>,
    /// Additional connection parameters, which override clusterd's own.
    pub extra_conninfo: BTreeMap<String, String>,
}

/// This member's PostgreSQL.
#[derive(Clone, Debug)]
pub struct PostgresConfig {
    /// Directory of the PostgreSQL binaries.
    pub bin_dir: PathBuf,
    /// PGDATA.
    pub data_dir: PathBuf,
    /// Separate directory for WAL.
    pub wal_dir: Option<PathBuf>,
    /// Directory of the Unix socket.
    pub socket_dir: PathBuf,
    /// `listen_addresses`.
    pub listen: Vec<String>,
    /// `port`.
    pub port: u16,
    /// Operating system user.
    pub os_user: String,
    /// The database superuser.
    pub superuser: String,
    /// The superuser's password for TCP connections.
    pub superuser_password: Option<Secret>,
    /// The role used for streaming replication.
    pub replication: RoleConfig,
    /// Role that pg_rewind connects with.
    pub rewind: RoleConfig,
    /// The application database created at bootstrap.
    pub app: Option<AppConfig>,
    /// `--locale` of a new cluster.
    pub locale: String,
    /// `--encoding` of a new cluster.
    pub encoding: String,
    /// `--wal-segsize` of a new cluster, in MiB.
    pub wal_segment_mb: u32,
    /// Lines of `pg_hba.conf` for clients.
    pub hba: Vec<String>,
    /// The operator's own `archive_command` and `restore_command`.
    pub archiver: ExternalArchiver,
    /// PostgreSQL parameters for this member only.
    pub parameters: BTreeMap<String, String>,
    /// TLS options for connections between members.
    pub replication_tls: ReplicationTls,
    /// Allows a clone to remove the old data directory before the new one is complete.
    pub clone_in_place: bool,
    /// How long after admitting clients a new primary analyzes its tables. `None`: never.
    pub analyze_delay: Option<Duration>,
    /// Disk space limit for the divergent WAL saved before a rewind, in bytes.
    pub divergent_wal_cap_bytes: u64,
    /// Bandwidth limit of a clone, in KiB per second.
    pub clone_rate_kb: Option<u32>,
    /// The server-side compression method for transferring a clone.
    pub clone_compression: Option<String>,
    /// A command that is tried before `pg_basebackup` to create a standby, if not empty.
    pub clone_command: Vec<String>,
    /// Whether to try the backup repository first when creating a standby.
    pub clone_from_backup: bool,
    /// Additional `pg_basebackup` options.
    pub clone_options: Vec<String>,
    /// Maps tablespace directories on the clone source to directories on this member.
    pub tablespace_map: BTreeMap<PathBuf, PathBuf>,
    /// Prewarming of shared buffers; `None` if it is off.
    pub prewarm: Option<PrewarmConfig>,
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
    /// The guard's cgroup. `ProgressDisplay` produces the guard's command-line argument.
    pub cgroup: CgroupConfig,
    /// The `SCHED_FIFO` priority, 1 to 99; 0 disables real-time scheduling.
    pub realtime_priority: u8,
    /// Watchdog device.
    pub watchdog: Option<PathBuf>,
    /// The timeout set on the watchdog device; zero keeps the device's default.
    pub watchdog_timeout: Duration,
}

/// The format of log lines.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogFormat {
    /// Human-readable text.
    Text,
    /// One JSON object per line.
    Json,
}

/// Logging.
#[derive(Clone, Debug)]
pub struct LogConfig {
    /// The format of log lines.
    pub format: LogFormat,
    /// A level or filter directives (`info,clusterd::raft=debug`).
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
    #[error("invalid configuration in {path}:\n  {}", problems.join("\n  "))]
    Invalid {
        /// The path of the file.
        path: PathBuf,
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
            Ok(_) => Err(Error::Invalid {
                path: path.to_owned(),
                problems,
            }),
            Err(more) => {
                problems.extend(more);
                problems.extend(read::drop_in_note(path));
                Err(Error::Invalid {
                    path: path.to_owned(),
                    problems,
                })
            }
        }
    }

    /// Returns the configuration as TOML, with defaults filled in and secrets masked.
    pub fn dump(&self) -> String {
        toml::to_string_pretty(&self.effective)
            .unwrap_or_else(|error| format!("# could not serialize the configuration: {error}\n"))
    }

    /// Returns all values to redact: secrets, and parameters that may contain one.
    pub fn secrets(&self) -> Vec<String> {
        let security = &self.security;
        let mut secrets: Vec<&str> = vec![security.cluster_secret.expose()];
        let alternate = security.alternate_cluster_secret.as_ref();
        secrets.extend(alternate.map(Secret::expose));
        secrets.extend(security.admin_token.as_ref().map(Secret::expose));
        secrets.extend(security.alternate_admin_token.as_ref().map(Secret::expose));
        secrets.extend(security.tls_key_password.as_ref().map(Secret::expose));
        let keys = self.webhooks.iter().filter_map(|hook| hook.key.as_ref());
        secrets.extend(keys.map(Secret::expose));
        let pgbouncer = self.pgbouncer.as_ref();
        secrets.extend(
            pgbouncer
                .and_then(|pgbouncer| pgbouncer.password.as_ref())
                .map(Secret::expose),
        );
        if let Some(postgres) = &self.postgres {
            let roles = [&postgres.replication, &postgres.rewind];
            let owners = postgres.app.iter().map(|app| &app.owner);
            let roles = roles.into_iter().chain(owners);
            secrets.extend(roles.map(|role| role.password.expose()));
            secrets.extend(postgres.superuser_password.as_ref().map(Secret::expose));
            let commands = [
                &postgres.archiver.archive_command,
                &postgres.archiver.restore_command,
            ];
            secrets.extend(
                commands
                    .into_iter()
                    .flatten()
                    .map(Secret::expose)
                    .filter(|text| text.len() >= 8),
            );
            let may_contain_secret = |name: &str| {
                let markers = ["_command", "conninfo", "passphrase", "password"];
                markers.iter().any(|marker| name.contains(marker))
            };
            let values = postgres.parameters.iter();
            secrets.extend(
                values
                    .filter(|(name, value)| may_contain_secret(name) && value.len() >= 8)
                    .map(|(_, value)| value.as_str()),
            );
        }
        secrets.iter().map(|text| text.trim().to_owned()).collect()
    }
}

/// Looks up a variable in the process environment.
pub fn process_environment(name: &str) -> Option<String> {
    std::env::var(name).ok()
}

#[cfg(test)]
mod tests;
