//! The schema of the tables for security, bootstrap, backups, callbacks, PgBouncer, webhooks and
//! logging.
//!
//! As in the rest of the schema, only the key names are checked here.

use std::collections::BTreeMap;
use std::path::PathBuf;

use cluster_host::Secret;
use serde::{Deserialize, Serialize};

/// `[security]`.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct SecurityTable {
    /// The secret with which members authenticate each other.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cluster_secret: Option<Secret>,
    /// A file containing `cluster_secret`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cluster_secret_file: Option<PathBuf>,
    /// A second secret that is accepted but not used, during a rotation.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub alternate_cluster_secret: Option<Secret>,
    /// A file containing `alternate_cluster_secret`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub alternate_cluster_secret_file: Option<PathBuf>,
    /// The token required for every operation that changes the cluster.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub admin_token: Option<Secret>,
    /// A file containing `admin_token`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub admin_token_file: Option<PathBuf>,
    /// A second admin token, accepted during a rotation.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub alternate_admin_token: Option<Secret>,
    /// A file containing `alternate_admin_token`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub alternate_admin_token_file: Option<PathBuf>,
    /// Requires a role for everything except health checks.
    pub require_viewer: bool,
    /// Certificate chain (PEM) of both listeners.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tls_cert: Option<PathBuf>,
    /// The private key (PEM) for `tls_cert`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tls_key: Option<PathBuf>,
    /// The passphrase of `tls_key`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tls_key_password: Option<Secret>,
    /// A file containing `tls_key_password`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tls_key_password_file: Option<PathBuf>,
    /// The CA certificates (PEM) that sign the other members' certificates.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tls_ca: Option<PathBuf>,
    /// How far TLS with these files is in force: `accept`, `prefer` or `require`.
    pub tls_mode: String,
    /// Allows health checks over plain HTTP although `tls_mode` is `require`.
    pub plain_http_probes: bool,
    /// Uses TLS between members from the first start, and enables the built-in CA.
    pub builtin_tls: bool,
    /// Gives the shared secrets to a host that runs `clusterctl join`.
    pub allow_join: bool,
    /// Requires gRPC clients to present a certificate signed by `tls_ca`.
    pub client_auth: bool,
    /// Which HTTP requests require such a certificate: `none`, `writes` or `all`.
    pub http_client_auth: String,
    /// The addresses and networks from which changes are allowed; empty allows all.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub write_allowlist: Vec<String>,
}

impl Default for SecurityTable {
    fn default() -> Self {
        Self {
            cluster_secret: None,
            cluster_secret_file: None,
            alternate_cluster_secret: None,
            alternate_cluster_secret_file: None,
            admin_token: None,
            admin_token_file: None,
            alternate_admin_token: None,
            alternate_admin_token_file: None,
            require_viewer: false,
            tls_cert: None,
            tls_key: None,
            tls_key_password: None,
            tls_key_password_file: None,
            tls_ca: None,
            tls_mode: "require".to_owned(),
            plain_http_probes: false,
            builtin_tls: false,
            allow_join: false,
            client_auth: false,
            http_client_auth: "none".to_owned(),
            write_allowlist: Vec::new(),
        }
    }
}

/// `[bootstrap]`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct BootstrapTable {
    /// Additional `initdb` options.
    pub initdb_options: Vec<String>,
    /// A command that creates the data directory instead of `initdb`.
    pub command: Vec<String>,
    /// SQL files to run in the new cluster.
    pub post_sql: Vec<PathBuf>,
    /// A command to run after `post_sql`.
    pub post_command: Vec<String>,
    /// The timeout of a bootstrap command.
    pub time_limit: String,
    /// Bootstraps from a backup, with point-in-time recovery.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub restore: Option<BootstrapRestoreTable>,
}

/// `[bootstrap.restore]`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct BootstrapRestoreTable {
    /// The repository: an absolute directory path or an object store URL.
    pub repository: String,
    /// A file with the object store's options and credentials.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub credentials: Option<PathBuf>,
    /// A file with the private key for decryption.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub identity: Option<PathBuf>,
    /// The system identifier, if the repository holds backups of several clusters.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub database: Option<u64>,
    /// The backup to restore; defaults to the latest one completed before the recovery target.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub backup: Option<String>,
    /// The recovery target time. At most one of `to`, `lsn`, `xid` and `name` may be set; without
    /// any, all archived WAL is replayed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub to: Option<String>,
    /// The recovery target LSN.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub lsn: Option<String>,
    /// The recovery target transaction id.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub xid: Option<u64>,
    /// The name of the restore point to recover to.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    /// If WAL is missing before the target, stop at the gap and discard the commits after it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub stop_at_gap: bool,
}

impl Default for BootstrapTable {
    fn default() -> Self {
        BootstrapTable {
            initdb_options: Vec::new(),
            command: Vec::new(),
            post_sql: Vec::new(),
            post_command: Vec::new(),
            time_limit: "1h".to_owned(),
            restore: None,
        }
    }
}

/// `[backup]`.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct BackupTable {
    /// The repository: an absolute directory path or an object store URL.
    pub repository: String,
    /// A file with the object store's options and credentials.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub credentials: Option<PathBuf>,
    /// The public keys for which backups and WAL are encrypted.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub recipients: Vec<String>,
    /// Bandwidth limit for uploading base backups, per second.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_rate: Option<String>,
    /// Large files in base backups are stored in chunks of this size.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub piece_size: Option<String>,
    /// The options and credentials file for scheduled verifications; defaults to `credentials`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub read_credentials: Option<PathBuf>,
    /// The options and credentials file for scheduled pruning; defaults to `credentials`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub prune_credentials: Option<PathBuf>,
    /// A file with the private key for one of `recipients`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub identity: Option<PathBuf>,
    /// Interval at which the primary uploads partial WAL segments; 0 archives only complete
    /// segments.
    pub stream_interval: String,
    /// Interval at which the archive is checked for WAL gaps; 0 disables the check.
    pub audit_interval: String,
    /// The binary used in `archive_command`; defaults to `clusterd-backup` next to `clusterd`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub binary: Option<PathBuf>,
    /// Mirrors of this repository.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub copies: Vec<MirrorTable>,
}

/// One entry of `[[backup.copies]]`.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct MirrorTable {
    /// The mirror: an absolute directory path or an object store URL.
    pub repository: String,
    /// A file with the object store's options and credentials.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub credentials: Option<PathBuf>,
    /// The delay between the end of one synchronization and the start of the next.
    pub interval: String,
}

/// `[standby_cluster]`: the repository of the upstream cluster, which is only read.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct StandbyClusterTable {
    /// An absolute directory path or an object store URL.
    pub repository: String,
    /// A file with the object store's options and credentials.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub credentials: Option<PathBuf>,
    /// A file with the private key for decryption.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub identity: Option<PathBuf>,
}

impl Default for MirrorTable {
    fn default() -> Self {
        MirrorTable {
            repository: String::new(),
            credentials: None,
            interval: "1min".to_owned(),
        }
    }
}

impl Default for BackupTable {
    fn default() -> Self {
        BackupTable {
            repository: String::new(),
            credentials: None,
            recipients: Vec::new(),
            max_rate: None,
            piece_size: None,
            read_credentials: None,
            prune_credentials: None,
            identity: None,
            stream_interval: "0".to_owned(),
            audit_interval: "10min".to_owned(),
            binary: None,
            copies: Vec::new(),
        }
    }
}

/// `[callbacks]`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct CallbacksTable {
    /// Runs after PostgreSQL has started.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub on_start: Option<CallbackTable>,
    /// Runs after PostgreSQL has stopped.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub on_stop: Option<CallbackTable>,
    /// Runs after a planned restart.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub on_restart: Option<CallbackTable>,
    /// Runs after a role change.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub on_role_change: Option<CallbackTable>,
    /// Runs after a configuration reload.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub on_reload: Option<CallbackTable>,
    /// Runs when a new primary starts accepting clients.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub post_activate: Option<CallbackTable>,
    /// Runs before a planned stop.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub before_stop: Option<CallbackTable>,
    /// Runs before this member is promoted to replace another primary, and can veto the promotion.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub pre_promote: Option<CallbackTable>,
    /// Runs on the new primary in the migration step of a handoff.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub on_handoff: Option<CallbackTable>,
}

/// The table of one callback.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct CallbackTable {
    /// The executable, and the arguments that precede those added by clusterd.
    pub command: Vec<String>,
    /// After this time the command is killed. The default depends on the callback.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub time_limit: Option<String>,
}

/// `[pgbouncer]`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct PgbouncerTable {
    /// The `host:port` of each instance.
    pub addresses: Vec<String>,
    /// A user listed in PgBouncer's `admin_users`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub user: Option<String>,
    /// The password of `user`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub password: Option<Secret>,
    /// A file containing `password`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub password_file: Option<PathBuf>,
    /// The `host:port` of the instance on this host.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub local: Option<String>,
    /// A file, included by the local instance's configuration, in which clusterd writes the
    /// primary's address.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub include_file: Option<PathBuf>,
    /// How long a switchover or restart waits for the instances to pause.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub pause_limit: Option<String>,
}

/// One entry of `[[webhooks]]`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct WebhookTable {
    /// The name used in the log.
    pub name: String,
    /// `json`, `pagerduty`, `opsgenie` or `jsm`.
    pub format: String,
    /// The endpoint URL; required only for `json`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub url: Option<String>,
    /// The service's API key, or a bearer token for the `json` format.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key: Option<Secret>,
    /// A file containing `key`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key_file: Option<PathBuf>,
    /// The minimum severity of the events to send: `info`, `warning` or `critical`.
    #[serde(alias = "min_severity", skip_serializing_if = "Option::is_none")]
    pub least: Option<String>,
}

/// `[log]`.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct LogTable {
    /// `text` or `json`.
    pub format: String,
    /// `error`, `warn`, `info`, `debug`, `trace`, or filter directives.
    pub level: String,
    /// A directory to which the log is also written, in daily files.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub directory: Option<PathBuf>,
    /// The number of daily files to keep.
    pub keep: u32,
    /// Fields added to every line, in addition to the member and epoch.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub fields: BTreeMap<String, toml::Value>,
}

impl Default for LogTable {
    fn default() -> Self {
        Self {
            format: "text".to_owned(),
            level: "info".to_owned(),
            directory: None,
            keep: 7,
            fields: BTreeMap::new(),
        }
    }
}
