//! The schema of the tables for security, bootstrap, backups, callbacks, PgBouncer, webhooks and
//! logging.
//!
//! As in the rest of the schema, only the key names are checked here.

use std::collections::BTreeMap;
use std::path::PathBuf;

use cluster_host::Secret;

use super::schema::tables;

tables! {
    /// `[security]`.
    pub struct SecurityTable {
        /// The secret with which members authenticate each other.
        pub cluster_secret: Option<Secret>,
        /// A file containing `cluster_secret`.
        pub cluster_secret_file: Option<PathBuf>,
        /// A second secret that is accepted but not used, during a rotation.
        pub alternate_cluster_secret: Option<Secret>,
        /// A file containing `alternate_cluster_secret`.
        pub alternate_cluster_secret_file: Option<PathBuf>,
        /// The token required for every operation that changes the cluster.
        pub admin_token: Option<Secret>,
        /// A file containing `admin_token`.
        pub admin_token_file: Option<PathBuf>,
        /// A second admin token, accepted during a rotation.
        pub alternate_admin_token: Option<Secret>,
        /// A file containing `alternate_admin_token`.
        pub alternate_admin_token_file: Option<PathBuf>,
        /// Requires a role for everything except health checks.
        pub require_viewer: bool,
        /// Certificate chain (PEM) of both listeners.
        pub tls_cert: Option<PathBuf>,
        /// The private key (PEM) for `tls_cert`.
        pub tls_key: Option<PathBuf>,
        /// The passphrase of `tls_key`.
        pub tls_key_password: Option<Secret>,
        /// A file containing `tls_key_password`.
        pub tls_key_password_file: Option<PathBuf>,
        /// The CA certificates (PEM) that sign the other members' certificates.
        pub tls_ca: Option<PathBuf>,
        /// How far TLS with these files is in force: `accept`, `prefer` or `require`.
        pub tls_mode: String = "require".into(),
        /// Allows health checks over plain HTTP although `tls_mode` is `require`.
        pub plain_http_probes: bool,
        /// Enables the built-in CA. Unless it is false, a new cluster also requires TLS.
        pub builtin_tls: Option<bool>,
        /// Gives the shared secrets to a host that runs `clusterctl join`.
        pub allow_join: bool,
        /// Requires gRPC clients to present a certificate signed by `tls_ca`.
        pub client_auth: bool,
        /// Which HTTP requests require such a certificate: `none`, `writes` or `all`.
        pub http_client_auth: String = "none".into(),
        /// The addresses and networks from which changes are allowed; empty allows all.
        #[serde(skip_serializing_if = "Vec::is_empty")]
        pub write_allowlist: Vec<String>,
    }

    /// `[bootstrap]`.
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
        pub time_limit: String = "1h".into(),
        /// Bootstraps from a backup, with point-in-time recovery.
        pub restore: Option<BootstrapRestoreTable>,
    }

    /// `[bootstrap.restore]`.
    pub struct BootstrapRestoreTable {
        /// The repository: an absolute directory path or an object store URL.
        pub repository: String,
        /// A file with the object store's options and credentials.
        pub credentials: Option<PathBuf>,
        /// A file with the private key for decryption.
        pub identity: Option<PathBuf>,
        /// The system identifier, if the repository holds backups of several clusters.
        pub database: Option<u64>,
        /// The backup to restore; defaults to the latest one completed before the recovery target.
        pub backup: Option<String>,
        /// The recovery target time. At most one of `to`, `lsn`, `xid` and `name` may be set; without
        /// any, all archived WAL is replayed.
        pub to: Option<String>,
        /// The recovery target LSN.
        pub lsn: Option<String>,
        /// The recovery target transaction id.
        pub xid: Option<u64>,
        /// The name of the restore point to recover to.
        pub name: Option<String>,
        /// If WAL is missing before the target, stop at the gap and discard the commits after it.
        #[serde(skip_serializing_if = "std::ops::Not::not")]
        pub stop_at_gap: bool,
        /// Replace the cluster that wrote the repository, and take the repository from it.
        #[serde(skip_serializing_if = "std::ops::Not::not")]
        pub take_over: bool,
    }

    /// `[backup]`.
    pub struct BackupTable {
        /// The repository: an absolute directory path or an object store URL.
        pub repository: String,
        /// A file with the object store's options and credentials.
        pub credentials: Option<PathBuf>,
        /// The public keys for which backups and WAL are encrypted.
        #[serde(skip_serializing_if = "Vec::is_empty")]
        pub recipients: Vec<String>,
        /// Threads that compress or decompress in each backup, restore or WAL transfer.
        pub jobs: Option<u16>,
        /// Bandwidth limit for the sum of this member's transfers, per second.
        pub max_rate: Option<String>,
        /// Large files in base backups are stored in chunks of this size.
        pub piece_size: Option<String>,
        /// The options and credentials file for scheduled verifications; defaults to `credentials`.
        pub read_credentials: Option<PathBuf>,
        /// The options and credentials file for scheduled pruning; defaults to `credentials`.
        pub prune_credentials: Option<PathBuf>,
        /// A file with the private key for one of `recipients`.
        pub identity: Option<PathBuf>,
        /// Interval at which the primary uploads partial WAL segments; 0 archives only complete
        /// segments.
        pub stream_interval: String = "0".into(),
        /// Interval at which the archive is checked for WAL gaps; 0 disables the check.
        pub audit_interval: String = "10min".into(),
        /// The binary used in `archive_command`; defaults to `clusterd-backup` next to `clusterd`.
        pub binary: Option<PathBuf>,
        /// Mirrors of this repository.
        #[serde(skip_serializing_if = "Vec::is_empty")]
        pub copies: Vec<MirrorTable>,
    }

    /// One entry of `[[backup.copies]]`.
    pub struct MirrorTable {
        /// The mirror: an absolute directory path or an object store URL.
        pub repository: String,
        /// A file with the object store's options and credentials.
        pub credentials: Option<PathBuf>,
        /// The delay between the end of one synchronization and the start of the next.
        pub interval: String = "1min".into(),
    }

    /// `[standby_cluster]`: the upstream cluster's CAs and its repository, which is only read.
    pub struct StandbyClusterTable {
        /// A PEM file with the CAs of the upstream cluster's servers.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub ssl_ca: Option<PathBuf>,
        /// An absolute directory path or an object store URL.
        pub repository: String,
        /// A file with the object store's options and credentials.
        pub credentials: Option<PathBuf>,
        /// A file with the private key for decryption.
        pub identity: Option<PathBuf>,
    }

    /// The table of one callback.
    pub struct CallbackTable {
        /// The executable, and the arguments that precede those added by clusterd.
        pub command: Vec<String>,
        /// After this time the command is killed. The default depends on the callback.
        pub time_limit: Option<String>,
    }

    /// `[pgbouncer]`.
    pub struct PgbouncerTable {
        /// The `host:port` of each instance.
        pub addresses: Vec<String>,
        /// A user listed in PgBouncer's `admin_users`.
        pub user: Option<String>,
        /// The password of `user`.
        pub password: Option<Secret>,
        /// A file containing `password`.
        pub password_file: Option<PathBuf>,
        /// The `host:port` of the instance on this host.
        pub local: Option<String>,
        /// A file, included by the local instance's configuration, in which clusterd writes the
        /// primary's address.
        pub include_file: Option<PathBuf>,
        /// How long a switchover or restart waits for the instances to pause.
        pub pause_limit: Option<String>,
    }

    /// One entry of `[[webhooks]]`.
    pub struct WebhookTable {
        /// The name used in the log.
        pub name: String,
        /// `json`, `slack`, `pagerduty`, `opsgenie` or `jsm`.
        pub format: String,
        /// The endpoint URL; required only for `json`.
        pub url: Option<String>,
        /// The service's API key, or a bearer token for the `json` format.
        pub key: Option<Secret>,
        /// A file containing `key`.
        pub key_file: Option<PathBuf>,
        /// The minimum severity of the events to send: `info`, `warning` or `critical`.
        #[serde(alias = "min_severity")]
        pub least: Option<String>,
    }

    /// `[log]`.
    pub struct LogTable {
        /// `text` or `json`.
        pub format: String = "text".into(),
        /// `error`, `warn`, `info`, `debug`, `trace`, or filter directives.
        pub level: String = "info".into(),
        /// A directory to which the log is also written, in daily files.
        pub directory: Option<PathBuf>,
        /// The number of daily files to keep.
        pub keep: u32 = 7,
        /// Fields added to every line, in addition to the member and epoch.
        #[serde(skip_serializing_if = "BTreeMap::is_empty")]
        pub fields: BTreeMap<String, toml::Value>,
    }
}
