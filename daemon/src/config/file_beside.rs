//! The tables of the config file about what there is beside a running PostgreSQL: its first data, backups, programs,
//! poolers, endpoints, the log. As in `file.rs`, nothing is checked here but the names of keys.

use std::collections::BTreeMap;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use super::secret::Secret;

/// `[bootstrap]`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct BootstrapTable {
    /// More options of initdb.
    pub initdb_options: Vec<String>,
    /// A program that makes the first data in its place.
    pub command: Vec<String>,
    /// Files of SQL for the new cluster.
    pub post_sql: Vec<PathBuf>,
    /// A program that runs after them.
    pub post_command: Vec<String>,
    /// After this a program is killed.
    pub time_limit: String,
    /// The first data is a backup, up to a moment.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub restore: Option<BootstrapRestoreTable>,
}

/// `[bootstrap.restore]`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct BootstrapRestoreTable {
    /// The repository: an absolute path of a directory, or the URL of an object store.
    pub repository: String,
    /// File of the object store's options and credentials.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub credentials: Option<PathBuf>,
    /// File of a private key that opens it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub identity: Option<PathBuf>,
    /// Whose backups, by system identifier, where it holds those of several databases.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub database: Option<u64>,
    /// This one; none: the newest that was complete before the moment.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub backup: Option<String>,
    /// Every commit until this moment. One of the four, or none: everything that was archived.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub to: Option<String>,
    /// Every record until this position.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub lsn: Option<String>,
    /// Until this transaction.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub xid: Option<u64>,
    /// Until the restore point of this name.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    /// If WAL is missing before the target, stop there and give up the commits after the gap.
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
    /// The repository: an absolute path of a directory, or the URL of an object store.
    pub repository: String,
    /// File of the object store's options and credentials.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub credentials: Option<PathBuf>,
    /// Public keys that everything is encrypted for.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub recipients: Vec<String>,
    /// Bandwidth of base backups to the repository, a second.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_rate: Option<String>,
    /// Large files of base backups are stored in pieces of this size.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub piece_size: Option<String>,
    /// File of options and credentials with which scheduled verifications read; default `credentials`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub read_credentials: Option<PathBuf>,
    /// File of options and credentials with which scheduled prunings delete; default `credentials`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub prune_credentials: Option<PathBuf>,
    /// File of a private key that opens what `recipients` encrypt.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub identity: Option<PathBuf>,
    /// How often the primary sends what was written since; 0: with its segment only.
    pub stream_interval: String,
    /// How often the archive is looked at for holes; 0: never.
    pub audit_interval: String,
    /// The program that PostgreSQL archives with; default `clusterd-backup` beside `clusterd`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub binary: Option<PathBuf>,
    /// Other repositories that are kept as copies of this one.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub copies: Vec<CopyTable>,
}

/// One entry of `[[backup.copies]]`.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct CopyTable {
    /// The other repository: an absolute path of a directory, or the URL of an object store.
    pub repository: String,
    /// File of the object store's options and credentials.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub credentials: Option<PathBuf>,
    /// How long after one copying the next begins.
    pub interval: String,
}

/// `[standby_cluster]`: the repository of the cluster that this one follows. It is only read.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct StandbyClusterTable {
    /// An absolute path of a directory, or the URL of an object store.
    pub repository: String,
    /// File of the object store's options and credentials.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub credentials: Option<PathBuf>,
    /// File of a private key that opens it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub identity: Option<PathBuf>,
}

impl Default for CopyTable {
    fn default() -> Self {
        CopyTable {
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
    /// PostgreSQL runs here now.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub on_start: Option<CallbackTable>,
    /// It does not any more.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub on_stop: Option<CallbackTable>,
    /// It was restarted on purpose.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub on_restart: Option<CallbackTable>,
    /// It has another role.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub on_role_change: Option<CallbackTable>,
    /// It has read its configuration again.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub on_reload: Option<CallbackTable>,
    /// The new primary lets clients in.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub post_activate: Option<CallbackTable>,
    /// Before it is stopped on purpose.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub before_stop: Option<CallbackTable>,
    /// Before it is promoted in another member's place, which the program may refuse.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub pre_promote: Option<CallbackTable>,
}

/// One of them.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct CallbackTable {
    /// The program and the arguments that come before clusterd's.
    pub command: Vec<String>,
    /// After this it is killed; absent: the default of its kind.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub time_limit: Option<String>,
}

/// `[pgbouncer]`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct PgbouncerTable {
    /// `host:port` of each.
    pub addresses: Vec<String>,
    /// One of its `admin_users`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub user: Option<String>,
    /// That user's password.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub password: Option<Secret>,
    /// The same, in a file.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub password_file: Option<PathBuf>,
    /// `host:port` of the one on this host.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub local: Option<String>,
    /// A file that its configuration includes, and that says where the primary is.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub include_file: Option<PathBuf>,
    /// How long a switchover waits for them.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub pause_limit: Option<String>,
}

/// One entry of `[[webhooks]]`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct WebhookTable {
    /// What it is called in the log.
    pub name: String,
    /// `json`, `pagerduty` or `opsgenie`.
    pub format: String,
    /// Where to; the two services have one of their own.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub url: Option<String>,
    /// The service's key; of `json` a bearer token.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key: Option<Secret>,
    /// The same, in a file.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key_file: Option<PathBuf>,
    /// Events at least as grave as `info`, `warning` or `critical`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub least: Option<String>,
}

/// `[log]`.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct LogTable {
    /// `text` or `json`.
    pub format: String,
    /// `error`, `warn`, `info`, `debug`, `trace`, or directives.
    pub level: String,
    /// Directory of files, one a day, that have every line, too.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub directory: Option<PathBuf>,
    /// So many of them are kept.
    pub keep: u32,
    /// What every line has beside member and epoch.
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
