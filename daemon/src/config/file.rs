//! The schema of the configuration file: one struct per TOML table.
//!
//! Durations, sizes and addresses stay strings here (`"10s"`, `"16MB"`, `"host:port"`) so that
//! validation can report every invalid value at once; serde would stop at the first. The keys are
//! documented for users in `config/clusterd.toml`, and a test keeps the two in sync.

use std::collections::BTreeMap;
use std::path::PathBuf;

use cluster_host::Secret;

pub use super::file_tables::*;
use super::schema::tables;

tables! {
    /// The whole configuration file.
    pub struct ConfigFile {
        /// Name of the cluster.
        pub cluster: String,
        /// Name of this member.
        pub name: String,
        /// `database` or `witness`.
        pub kind: String = "database".into(),
        /// Directory of the daemon's own durable state.
        pub state_dir: PathBuf = "/var/lib/clusterd".into(),
        /// The lease and Raft timing preset of a new cluster: `fast`, `lan` or `wan`.
        pub preset: String = "lan".into(),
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
        pub postgres: Option<PostgresTable>,
        /// How a new cluster is bootstrapped.
        pub bootstrap: BootstrapTable,
        /// The guard process, which fences PostgreSQL when the lease expires.
        pub guard: GuardTable,
        /// Base backups and WAL archiving. The cluster settings override it.
        pub backup: Option<BackupTable>,
        /// The upstream cluster. Without its repository, a standby cluster relies on streaming
        /// alone.
        pub standby_cluster: Option<StandbyClusterTable>,
        /// Commands run when the state of the local PostgreSQL changes.
        pub callbacks: Option<BTreeMap<String, CallbackTable>>,
        /// The PgBouncer instances that are paused during a switchover or restart.
        pub pgbouncer: Option<PgbouncerTable>,
        /// HTTP endpoints to which the Raft leader sends events.
        #[serde(skip_serializing_if = "Vec::is_empty")]
        pub webhooks: Vec<WebhookTable>,
        /// This member's tags.
        pub tags: TagsTable,
        /// Logging.
        pub log: LogTable,
        /// The initial cluster settings, whose keys are in the core's table of settings.
        pub settings: BTreeMap<String, toml::Value>,
        /// The initial members, including this one.
        pub members: Vec<MemberTable>,
    }

    /// One entry of `[[members]]`.
    pub struct MemberTable {
        /// The member's name.
        pub name: String,
        /// `database` or `witness`.
        pub kind: String = "database".into(),
        /// The gRPC address at which the other members reach it, `host:port`.
        pub peer: String,
    }

    /// `[listen]`.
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
    pub struct AdvertiseTable {
        /// gRPC, `host:port`.
        pub peer: Option<String>,
        /// HTTP, `host:port`.
        pub http: Option<String>,
        /// PostgreSQL, `host:port`.
        pub postgres: Option<String>,
        /// A connection pooler in front of PostgreSQL, `host:port`.
        pub proxy: Option<String>,
    }

    /// `[postgres]`.
    pub struct PostgresTable {
        /// Directory of the PostgreSQL binaries.
        pub bin_dir: PathBuf,
        /// PGDATA.
        pub data_dir: PathBuf,
        /// Separate directory for WAL.
        pub wal_dir: Option<PathBuf>,
        /// Directory of the Unix socket; defaults to `socket` in `state_dir`.
        pub socket_dir: Option<PathBuf>,
        /// `unix_socket_permissions`, in octal.
        pub socket_mode: Option<String>,
        /// `unix_socket_group`.
        pub socket_group: Option<String>,
        /// `listen_addresses`.
        pub listen: Vec<String> = vec!["*".to_owned()],
        /// `port`.
        pub port: u16 = 5432,
        /// Operating system user that PostgreSQL runs as.
        pub os_user: Option<String>,
        /// The database superuser.
        pub superuser: String = "postgres".into(),
        /// The superuser's password for TCP connections.
        pub superuser_password: Option<Secret>,
        /// A file containing `superuser_password`.
        pub superuser_password_file: Option<PathBuf>,
        /// The role used for streaming replication.
        pub replication_user: String = "replicator".into(),
        /// The password of `replication_user`.
        pub replication_password: Option<Secret>,
        /// A file containing `replication_password`.
        pub replication_password_file: Option<PathBuf>,
        /// Role that pg_rewind connects with.
        pub rewind_user: String = "rewinder".into(),
        /// The password of `rewind_user`.
        pub rewind_password: Option<Secret>,
        /// A file containing `rewind_password`.
        pub rewind_password_file: Option<PathBuf>,
        /// Database created at bootstrap.
        pub app_database: Option<String>,
        /// The owner of `app_database`, created at bootstrap.
        pub app_user: Option<String>,
        /// The owner's password.
        pub app_password: Option<Secret>,
        /// A file containing `app_password`.
        pub app_password_file: Option<PathBuf>,
        /// `--locale` of a new cluster.
        pub locale: String = "C.UTF-8".into(),
        /// `--encoding` of a new cluster.
        pub encoding: String = "UTF8".into(),
        /// `--wal-segsize` of a new cluster.
        pub wal_segment_size: String = "4MB".into(),
        /// Lines of `pg_hba.conf` for clients.
        pub hba: Vec<String>,
        /// libpq's `sslmode` between members.
        pub sslmode: Option<String>,
        /// libpq's `sslcert`.
        pub ssl_cert: Option<PathBuf>,
        /// libpq's `sslkey`.
        pub ssl_key: Option<PathBuf>,
        /// libpq's `sslrootcert`.
        pub ssl_ca: Option<PathBuf>,
        /// Allows a clone to remove the old data directory before the new one is complete.
        pub clone_in_place: bool,
        /// Whether a new primary analyzes its tables, so that autovacuum knows their dead rows.
        pub analyze_after_promotion: bool = true,
        /// How long after admitting clients it begins.
        pub analyze_delay: String = "1min".into(),
        /// Disk space limit for the divergent WAL saved before a rewind.
        pub divergent_wal_cap: String = "4GB".into(),
        /// Bandwidth limit of a clone, per second.
        pub clone_rate_limit: Option<String>,
        /// The compression method for transferring a clone.
        pub clone_compression: Option<String>,
        /// The methods for creating a standby, in the order in which they are tried.
        pub clone_methods: Vec<String> = vec!["basebackup".to_owned()],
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
        pub prewarm_rate_limit: Option<String>,
        /// The time between passes of prewarming.
        pub prewarm_interval: Option<String>,
        /// Additional libpq parameters for connections between members.
        #[serde(skip_serializing_if = "BTreeMap::is_empty")]
        pub conninfo: BTreeMap<String, String>,
        /// PostgreSQL parameters for this member only.
        pub parameters: BTreeMap<String, toml::Value>,
    }

    /// `[guard]`.
    pub struct GuardTable {
        /// `daemon` or `service`.
        pub started_by: String = "daemon".into(),
        /// The guard binary; defaults to `clusterd-guard` next to `clusterd`.
        pub binary: Option<PathBuf>,
        /// The guard's socket; defaults to `guard.sock` in `state_dir`.
        pub socket: Option<PathBuf>,
        /// `auto`, `none` or the directory of the parent cgroup.
        pub cgroup: String = "auto".into(),
        /// The `SCHED_FIFO` priority; 0 disables real-time scheduling.
        pub realtime_priority: u8 = 10,
        /// Watchdog device.
        pub watchdog: Option<PathBuf>,
        /// The timeout set on the watchdog device.
        pub watchdog_timeout: String = "0s".into(),
    }

    /// `[tags]`.
    pub struct TagsTable {
        /// Never promote this member.
        pub nofailover: bool,
        /// Among otherwise equal candidates, the higher priority is promoted.
        pub failover_priority: Option<u32>,
        /// Return 503 on the replica health check endpoints.
        pub noloadbalance: bool,
        /// Prefer this member as the source of a clone.
        pub clonefrom: bool,
        /// Never use this member as a synchronous standby.
        pub nosync: bool,
        /// Members with a higher priority are preferred as synchronous standbys.
        pub sync_priority: Option<u32>,
        /// The standby to stream from (cascading replication).
        pub replicatefrom: Option<String>,
        /// Fetch WAL only from the archive.
        pub nostream: bool,
        /// User-defined tags.
        pub custom: BTreeMap<String, toml::Value>,
    }
}
