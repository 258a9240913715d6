//! The schema of the configuration file: one struct per TOML table.
//!
//! Durations, sizes and addresses stay strings here (`"10s"`, `"16MB"`, `"host:port"`) so that
//! validation can report every invalid value at once; serde would stop at the first. The keys are
//! documented for users in `config/clusterd.toml`, and a test keeps the two in sync.

use std::collections::BTreeMap;
use std::path::PathBuf;

use cluster_core::model::settings::Mode;
use cluster_host::Secret;
use serde::{Deserialize, Serialize};

pub use super::file_tables::*;

/// The whole configuration file.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct ConfigFile {
    /// Name of the cluster.
    pub cluster: String,
    /// Name of this member.
    pub name: String,
    /// `database` or `witness`.
    pub kind: String,
    /// Directory of the daemon's own durable state.
    pub state_dir: PathBuf,
    /// The lease and Raft timing preset of a new cluster: `fast`, `lan` or `wan`.
    pub preset: String,
    /// A faster preset for Raft's timers.
    pub raft_preset: Option<String>,
    /// Allows a cluster with only two voters, which cannot fail over.
    pub accept_no_failover: bool,
    /// With an empty Raft store, waits to be admitted instead of forming a cluster.
    pub join_only: bool,
    /// Listen addresses.
    pub listen: ListenTable,
    /// The addresses at which others reach this member.
    pub advertise: AdvertiseTable,
    /// Secrets and certificates.
    pub security: SecurityTable,
    /// This member's PostgreSQL; absent on a witness.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub postgres: Option<PostgresTable>,
    /// How a new cluster is bootstrapped.
    pub bootstrap: BootstrapTable,
    /// The guard process, which fences PostgreSQL when the lease expires.
    pub guard: GuardTable,
    /// Base backups and WAL archiving; disabled if absent.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub backup: Option<BackupTable>,
    /// The repository of the upstream cluster; if absent, a standby cluster relies on streaming
    /// alone.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub standby_cluster: Option<StandbyClusterTable>,
    /// Commands run when the state of the local PostgreSQL changes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub callbacks: Option<CallbacksTable>,
    /// The PgBouncer instances that are paused during a switchover or restart.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub pgbouncer: Option<PgbouncerTable>,
    /// HTTP endpoints to which the Raft leader sends events.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub webhooks: Vec<WebhookTable>,
    /// This member's tags.
    pub tags: TagsTable,
    /// Logging.
    pub log: LogTable,
    /// The initial cluster settings.
    pub settings: SettingsTable,
    /// The initial members, including this one.
    pub members: Vec<MemberTable>,
}

/// One entry of `[[members]]`.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct MemberTable {
    /// The member's name.
    pub name: String,
    /// `database` or `witness`.
    pub kind: String,
    /// The gRPC address at which the other members reach it, `host:port`.
    pub peer: String,
}

/// `[listen]`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct ListenTable {
    /// gRPC, `address:port`.
    pub grpc: String,
    /// HTTP, `address:port`.
    pub http: String,
    /// Headers added to every HTTP response.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub headers: BTreeMap<String, String>,
}

/// `[advertise]`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct AdvertiseTable {
    /// gRPC, `host:port`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub peer: Option<String>,
    /// HTTP, `host:port`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub http: Option<String>,
    /// PostgreSQL, `host:port`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub postgres: Option<String>,
    /// A connection pooler in front of PostgreSQL, `host:port`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub proxy: Option<String>,
}

/// `[postgres]`.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct PostgresTable {
    /// Directory of the PostgreSQL binaries.
    pub bin_dir: PathBuf,
    /// PGDATA.
    pub data_dir: PathBuf,
    /// Separate directory for WAL.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub wal_dir: Option<PathBuf>,
    /// Directory of the Unix socket; defaults to `socket` in `state_dir`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub socket_dir: Option<PathBuf>,
    /// `listen_addresses`.
    pub listen: Vec<String>,
    /// `port`.
    pub port: u16,
    /// Operating system user that PostgreSQL runs as.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub os_user: Option<String>,
    /// The database superuser.
    pub superuser: String,
    /// The superuser's password for TCP connections.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub superuser_password: Option<Secret>,
    /// A file containing `superuser_password`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub superuser_password_file: Option<PathBuf>,
    /// The role used for streaming replication.
    pub replication_user: String,
    /// The password of `replication_user`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub replication_password: Option<Secret>,
    /// A file containing `replication_password`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub replication_password_file: Option<PathBuf>,
    /// Role that pg_rewind connects with.
    pub rewind_user: String,
    /// The password of `rewind_user`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rewind_password: Option<Secret>,
    /// A file containing `rewind_password`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rewind_password_file: Option<PathBuf>,
    /// Database created at bootstrap.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub app_database: Option<String>,
    /// The owner of `app_database`, created at bootstrap.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub app_user: Option<String>,
    /// The owner's password.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub app_password: Option<Secret>,
    /// A file containing `app_password`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub app_password_file: Option<PathBuf>,
    /// `--locale` of a new cluster.
    pub locale: String,
    /// `--encoding` of a new cluster.
    pub encoding: String,
    /// `--wal-segsize` of a new cluster.
    pub wal_segment_size: String,
    /// Lines of `pg_hba.conf` for clients.
    pub hba: Vec<String>,
    /// libpq's `sslmode` between members.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sslmode: Option<String>,
    /// libpq's `sslcert`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ssl_cert: Option<PathBuf>,
    /// libpq's `sslkey`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ssl_key: Option<PathBuf>,
    /// libpq's `sslrootcert`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ssl_ca: Option<PathBuf>,
    /// Allows a clone to remove the old data directory before the new one is complete.
    pub clone_in_place: bool,
    /// Whether a new primary analyzes its tables, so that autovacuum knows their dead rows.
    pub analyze_after_promotion: bool,
    /// How long after admitting clients it begins.
    pub analyze_delay: String,
    /// Disk space limit for the divergent WAL saved before a rewind.
    pub divergent_wal_cap: String,
    /// Bandwidth limit of a clone, per second.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub clone_rate_limit: Option<String>,
    /// The compression method for transferring a clone.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub clone_compression: Option<String>,
    /// The methods for creating a standby, in the order in which they are tried.
    pub clone_methods: Vec<String>,
    /// The command run by the `command` method.
    pub clone_command: Vec<String>,
    /// Additional `pg_basebackup` options.
    pub clone_options: Vec<String>,
    /// Maps tablespace directories on the clone source to directories on this member.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub tablespace_map: BTreeMap<PathBuf, PathBuf>,
    /// Keeps the primary's hot blocks in the shared buffers of standbys.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub prewarm: bool,
    /// The read rate of prewarming, per second.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub prewarm_rate_limit: Option<String>,
    /// The time between passes of prewarming.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub prewarm_interval: Option<String>,
    /// Additional libpq parameters for connections between members.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub conninfo: BTreeMap<String, String>,
    /// PostgreSQL parameters for this member only.
    pub parameters: BTreeMap<String, toml::Value>,
}

/// `[guard]`.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct GuardTable {
    /// `daemon` or `service`.
    pub started_by: String,
    /// The guard binary; defaults to `clusterd-guard` next to `clusterd`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub binary: Option<PathBuf>,
    /// The guard's socket; defaults to `guard.sock` in `state_dir`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub socket: Option<PathBuf>,
    /// `auto`, `none` or the directory of the parent cgroup.
    pub cgroup: String,
    /// The `SCHED_FIFO` priority; 0 disables real-time scheduling.
    pub realtime_priority: u8,
    /// Watchdog device.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub watchdog: Option<PathBuf>,
    /// The timeout set on the watchdog device.
    pub watchdog_timeout: String,
}

/// `[tags]`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct TagsTable {
    /// Never promote this member.
    pub nofailover: bool,
    /// Among otherwise equal candidates, the higher priority is promoted.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub failover_priority: Option<u32>,
    /// Return 503 on the replica health check endpoints.
    pub noloadbalance: bool,
    /// Prefer this member as the source of a clone.
    pub clonefrom: bool,
    /// Never use this member as a synchronous standby.
    pub nosync: bool,
    /// Members with a higher priority are preferred as synchronous standbys.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sync_priority: Option<u32>,
    /// The standby to stream from (cascading replication).
    #[serde(skip_serializing_if = "Option::is_none")]
    pub replicatefrom: Option<String>,
    /// Fetch WAL only from the archive.
    pub nostream: bool,
    /// User-defined tags.
    pub custom: BTreeMap<String, toml::Value>,
}

/// `[settings]`.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct SettingsTable {
    /// The durability mode: `sync`, `strict` or `async`.
    pub mode: String,
    /// The number of standbys that must acknowledge a commit.
    #[serde(alias = "sync_standbys")]
    pub k: u32,
    /// In `strict` mode, the minimum number of standbys that must acknowledge a commit.
    #[serde(alias = "min_sync_standbys")]
    pub k_min: u32,
    /// The failure domain of each member.
    pub zones: BTreeMap<String, toml::Value>,
    /// A standby that lags by more than this is not a failover candidate.
    pub maximum_lag_on_failover: String,
    /// How long a failover waits for a reachable member to seal (stop receiving WAL and report its
    /// position).
    #[serde(alias = "seal_timeout")]
    pub seal_patience: String,
    /// How long a disk probe on the primary may go without succeeding.
    pub probe_limit: String,
    /// Sessions on a standby survive its promotion.
    pub keep_standby_sessions: bool,
    /// The address of the upstream primary, which makes this a standby cluster.
    pub standby_cluster: String,
    /// The schedule for automatic base backups.
    pub backup_schedule: String,
    /// PostgreSQL parameters for all members.
    pub parameters: BTreeMap<String, toml::Value>,
}

impl Default for ConfigFile {
    fn default() -> Self {
        Self {
            cluster: String::new(),
            name: String::new(),
            kind: "database".to_owned(),
            state_dir: "/var/lib/clusterd".into(),
            preset: "lan".to_owned(),
            raft_preset: None,
            accept_no_failover: false,
            join_only: false,
            listen: ListenTable::default(),
            advertise: AdvertiseTable::default(),
            security: SecurityTable::default(),
            postgres: None,
            bootstrap: BootstrapTable::default(),
            guard: GuardTable::default(),
            backup: None,
            standby_cluster: None,
            callbacks: None,
            pgbouncer: None,
            webhooks: Vec::new(),
            tags: TagsTable::default(),
            log: LogTable::default(),
            settings: SettingsTable::default(),
            members: Vec::new(),
        }
    }
}

impl Default for MemberTable {
    fn default() -> Self {
        Self {
            name: String::new(),
            kind: "database".to_owned(),
            peer: String::new(),
        }
    }
}

impl Default for PostgresTable {
    fn default() -> Self {
        Self {
            bin_dir: PathBuf::new(),
            data_dir: PathBuf::new(),
            wal_dir: None,
            socket_dir: None,
            listen: vec!["*".to_owned()],
            port: 5432,
            os_user: None,
            superuser: "postgres".to_owned(),
            superuser_password: None,
            superuser_password_file: None,
            replication_user: "replicator".to_owned(),
            replication_password: None,
            replication_password_file: None,
            rewind_user: "rewinder".to_owned(),
            rewind_password: None,
            rewind_password_file: None,
            app_database: None,
            app_user: None,
            app_password: None,
            app_password_file: None,
            locale: "C.UTF-8".to_owned(),
            encoding: "UTF8".to_owned(),
            wal_segment_size: "4MB".to_owned(),
            hba: Vec::new(),
            sslmode: None,
            ssl_cert: None,
            ssl_key: None,
            ssl_ca: None,
            clone_in_place: false,
            analyze_after_promotion: true,
            analyze_delay: "1min".to_owned(),
            divergent_wal_cap: "4GB".to_owned(),
            clone_rate_limit: None,
            clone_compression: None,
            clone_methods: vec!["basebackup".to_owned()],
            clone_command: Vec::new(),
            clone_options: Vec::new(),
            tablespace_map: BTreeMap::new(),
            prewarm: false,
            prewarm_rate_limit: None,
            prewarm_interval: None,
            conninfo: BTreeMap::new(),
            parameters: BTreeMap::new(),
        }
    }
}

impl Default for GuardTable {
    fn default() -> Self {
        Self {
            started_by: "daemon".to_owned(),
            binary: None,
            socket: None,
            cgroup: "auto".to_owned(),
            realtime_priority: 10,
            watchdog: None,
            watchdog_timeout: "0s".to_owned(),
        }
    }
}

impl Default for SettingsTable {
    fn default() -> Self {
        Self {
            mode: Mode::default().as_str().to_owned(),
            k: 1,
            k_min: 1,
            zones: BTreeMap::new(),
            maximum_lag_on_failover: "1MB".to_owned(),
            seal_patience: "1s".to_owned(),
            probe_limit: "5s".to_owned(),
            keep_standby_sessions: false,
            standby_cluster: String::new(),
            backup_schedule: "off".to_owned(),
            parameters: BTreeMap::new(),
        }
    }
}
