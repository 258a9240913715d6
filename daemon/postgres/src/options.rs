//! The options of [`Postgres`](super::Postgres) and the inputs of its configuration files.
//!
//! The runtime builds these values; no config file is read here. Passwords are [`Secret`]s, so that
//! they cannot appear in logs or errors.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use cluster_core::base::address::Address;
use cluster_core::base::remote_primary;
use cluster_core::cluster::view::ConfiguredUpstream;
pub use cluster_core::features::replication::state::sync_standbys::FENCE;
use cluster_core::features::replication::state::sync_standbys::SyncName;
use cluster_core::features::restore::configuration::Reach;
use cluster_core::{Epoch, Incarnation, MemberName, SyncQuorumId};
use cluster_host::Secret;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

/// A role with a password.
#[derive(Clone, Debug)]
pub struct Role {
    /// Its name.
    pub name: String,
    /// Its plain-text password. Only the SCRAM verifier is sent in SQL.
    pub password: Secret,
}

/// The passwords that were rotated while this process runs. Clones share them.
#[derive(Clone, Debug, Default)]
pub struct RotatedPasswords {
    pub(crate) by_role: Arc<Mutex<BTreeMap<String, Secret>>>,
    /// Held while the passfile is generated and written.
    pub(crate) writing: Arc<Mutex<()>>,
}

impl RotatedPasswords {
    /// The current password of `role`.
    pub fn of(&self, role: &Role) -> Secret {
        let by_role = self.by_role.lock();
        by_role.get(&role.name).unwrap_or(&role.password).clone()
    }
}

/// An application's database and its owner, created at bootstrap.
#[derive(Clone, Debug)]
pub struct AppDatabase {
    /// The database's name.
    pub database: String,
    /// The role that owns it.
    pub owner: Role,
}

/// How replication and rewind connections between members are encrypted.
#[derive(Clone, Debug, Default)]
pub struct ReplicationTls {
    /// libpq's `sslmode`; `None` for libpq's default.
    pub sslmode: Option<String>,
    /// `sslrootcert`.
    pub root_certificate: Option<PathBuf>,
    /// `sslcert`.
    pub certificate: Option<PathBuf>,
    /// `sslkey`.
    pub key: Option<PathBuf>,
    /// Additional connection parameters. They override ours.
    pub extra: BTreeMap<String, String>,
    /// Which files of the built-in CA are in use. This changes at run time.
    pub builtin: Arc<BuiltInUse>,
    /// `standby_cluster.ssl_ca`.
    pub source: Option<SourceAuthority>,
}

/// How the servers of another cluster are verified.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SourceAuthority {
    /// The PEM file with its CAs.
    pub file: PathBuf,
    /// Whether a certificate must also name the host.
    pub checks_names: bool,
}

/// Which files of the built-in CA the generated configuration may name.
#[derive(Debug, Default)]
pub struct BuiltInUse {
    /// The server's certificate.
    pub(crate) serves: AtomicBool,
    /// The CAs against which other members are verified.
    pub(crate) verifies: AtomicBool,
    /// The CAs of the paired site.
    pub(crate) paired: Mutex<Option<SourceAuthority>>,
}

impl BuiltInUse {
    pub(crate) fn set(&self, serves: bool, verifies: bool, paired: Option<SourceAuthority>) {
        *self.paired.lock() = paired;
        self.serves.store(serves, Ordering::Release);
        self.verifies.store(verifies, Ordering::Release);
    }
}

/// A member that `pg_hba.conf` admits for replication and rewind.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberAddress {
    /// The member.
    pub member: MemberName,
    /// Its IP addresses. If it is known only by name, `host_name` is used.
    pub addresses: Vec<IpAddr>,
    /// A host name. `pg_hba.conf` gets the addresses that it resolves to.
    pub host_name: Option<String>,
}

/// The settings of [`Postgres`](super::Postgres) that are fixed for its lifetime.
#[derive(Clone, Debug)]
pub struct PostgresOptions {
    /// This member's name.
    pub member: MemberName,
    /// The directory of `postgres`, `initdb`, `pg_rewind` and the other binaries.
    pub bin_dir: PathBuf,
    /// The `bin_dir` of the configuration, which differs after a major upgrade.
    pub configured_bin_dir: PathBuf,
    /// PGDATA.
    pub data_dir: PathBuf,
    /// A separate directory for WAL; `pg_wal` is then a symbolic link to it.
    pub wal_dir: Option<PathBuf>,
    /// Tablespace mappings, as pairs of the path on other members and the local path. Unmapped
    /// tablespaces keep their path.
    pub tablespace_map: Vec<(PathBuf, PathBuf)>,
    /// The daemon's directory outside PGDATA, for configuration files, the passfile, markers and
    /// PostgreSQL's output.
    pub state_dir: PathBuf,
    /// The directory of the Unix socket.
    pub socket_dir: PathBuf,
    /// `unix_socket_permissions`.
    pub socket_mode: u32,
    /// `unix_socket_group`; empty for the group of the server's user.
    pub socket_group: String,
    /// `listen_addresses`.
    pub listen_addresses: Vec<String>,
    /// `port`.
    pub port: u16,
    /// The operating system user that PostgreSQL runs as.
    pub os_user: String,
    /// The superuser that the daemon connects as, over the Unix socket with `peer` authentication.
    pub superuser: String,
    /// The superuser's password, for connections over TCP; set at initdb.
    pub superuser_password: Option<Secret>,
    /// Overrides the passwords of the roles.
    pub rotated: RotatedPasswords,
    /// The role standbys stream with.
    pub replication: Role,
    /// The role `pg_rewind` connects with.
    pub rewind: Role,
    /// Created at bootstrap when set.
    pub app: Option<AppDatabase>,
    /// Encryption between members.
    pub replication_tls: ReplicationTls,
    /// `archive_command` in every role; `None` disables archiving.
    pub archive_command: Option<String>,
    /// The program and arguments that pass the file at an appended path to the operator's own
    /// `archive_command`. Empty if there is none.
    pub external_delivery: Vec<String>,
    /// The prefix of a `restore_command` that wraps the operator's own command.
    pub external_restore_command: Option<String>,
    /// The prefix of a `restore_command` that fetches archived WAL; `None` if there is no readable
    /// archive.
    pub fetch_command: Option<String>,
    /// Like `fetch_command`, for the archive of the cluster that this standby cluster follows.
    pub upstream_fetch_command: Option<String>,
    /// PostgreSQL parameters from the member's config file.
    pub parameters: BTreeMap<String, String>,
    /// `--wal-segsize` of a new cluster, in MiB.
    pub wal_segment_mb: u32,
    /// `--locale` of a new cluster.
    pub locale: String,
    /// `--encoding` of a new cluster.
    pub encoding: String,
    /// The other bootstrap options of a new cluster.
    pub bootstrap: BootstrapOptions,
    /// Lines of `pg_hba.conf` for clients, used while the server is open to them.
    pub hba_lines: Vec<String>,
    /// The maximum total size of divergent WAL saved before rewinds, in bytes.
    pub divergent_wal_cap_bytes: u64,
    /// `--max-rate` of a clone, in kilobytes per second.
    pub clone_rate_kb: Option<u32>,
    /// The server-side compression method of a clone (PostgreSQL 15 and later).
    pub clone_compression: Option<String>,
    /// A command and its leading arguments that is tried before pg_basebackup. Empty for none.
    pub clone_command: Vec<String>,
    /// Additional pg_basebackup options.
    pub clone_options: Vec<String>,
}

impl PostgresOptions {
    /// The limits on who can reach this server.
    pub fn reach(&self) -> Reach {
        let is_wildcard = |it: &String| ["*", "0.0.0.0", "::"].contains(&it.as_str());
        Reach {
            has_listen_list: !self.listen_addresses.iter().any(is_wildcard),
            socket_mode: Some(self.socket_mode).filter(|mode| *mode != 0o777),
            socket_group: self.socket_group.clone(),
        }
    }

    /// Options with the defaults of a new cluster.
    pub fn new(
        member: MemberName,
        bin_dir: PathBuf,
        data_dir: PathBuf,
        state_dir: PathBuf,
        replication: Role,
        rewind: Role,
    ) -> Self {
        Self {
            member,
            configured_bin_dir: bin_dir.clone(),
            bin_dir,
            data_dir,
            wal_dir: None,
            tablespace_map: Vec::new(),
            socket_dir: state_dir.join("socket"),
            state_dir,
            socket_mode: 0o777,
            socket_group: String::new(),
            listen_addresses: vec!["localhost".to_owned()],
            port: 5432,
            os_user: "postgres".to_owned(),
            superuser: "postgres".to_owned(),
            superuser_password: None,
            rotated: RotatedPasswords::default(),
            replication,
            rewind,
            app: None,
            replication_tls: ReplicationTls::default(),
            archive_command: None,
            external_delivery: Vec::new(),
            external_restore_command: None,
            fetch_command: None,
            upstream_fetch_command: None,
            parameters: BTreeMap::new(),
            wal_segment_mb: 4,
            locale: "C.UTF-8".to_owned(),
            encoding: "UTF8".to_owned(),
            bootstrap: BootstrapOptions::default(),
            hba_lines: Vec::new(),
            divergent_wal_cap_bytes: 4 << 30,
            clone_rate_kb: None,
            clone_compression: None,
            clone_command: Vec::new(),
            clone_options: Vec::new(),
        }
    }
}

/// How a new cluster's data is created, apart from locale, encoding and segment size. Commands and
/// files come from the member's own config file.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BootstrapOptions {
    /// Additional initdb options.
    pub initdb_options: Vec<String>,
    /// A command and its leading arguments to run instead of initdb. Empty to use initdb.
    pub command: Vec<String>,
    /// A `clusterd-backup` command line with the backup source and recovery target. Empty if the
    /// cluster is not bootstrapped from a backup.
    pub restore: Vec<String>,
    /// Whether `[backup]` decides on encryption, so that the restored recipients do not apply.
    pub has_own_encryption: bool,
    /// SQL files to run on the new cluster, in order.
    pub post_sql: Vec<PathBuf>,
    /// A hook and its leading arguments to run after the SQL files. Empty for none.
    pub post_command: Vec<String>,
    /// The time after which a command is killed.
    pub time_limit: Duration,
    /// The cluster name, passed to `command` as `--scope`.
    pub cluster: String,
}

impl BootstrapOptions {
    pub(crate) fn has_steps(&self) -> bool {
        !self.post_sql.is_empty() || !self.post_command.is_empty()
    }
}

/// The server a standby streams from.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Upstream {
    /// The upstream member's name.
    pub member: MemberName,
    /// Its address.
    pub host: String,
    /// Its port.
    pub port: u16,
    /// The epoch in which this conninfo was generated.
    pub epoch: Epoch,
    /// The incarnation of *our own* data directory.
    pub incarnation: Incarnation,
    /// Our slot on the upstream.
    pub slot: Option<String>,
    /// Set when the connection only fetches missing WAL from another standby during a failover. It
    /// then uses an application name that no sync quorum can contain.
    #[serde(default)]
    pub is_forward: bool,
    /// Set when the upstream is only recorded and not connected to; its WAL comes from the archive.
    #[serde(default)]
    pub only_named: bool,
}

impl Upstream {
    /// This upstream as the decision core sees it.
    pub(crate) fn configured(&self) -> ConfiguredUpstream {
        if self.member.as_str() != remote_primary::REMOTE {
            let address = Address::new(&self.host, self.port).ok();
            let address = address.filter(|_| !self.only_named);
            return ConfiguredUpstream::Member(self.member.clone(), address);
        }
        ConfiguredUpstream::Remote(remote_primary::RemotePrimary {
            hosts: self.host.split(',').map(str::to_owned).collect(),
            port: self.port,
            slot: self.slot.clone(),
        })
    }

    /// The `application_name` of our WAL receiver: `member~incarnation~epoch`, or a name that no
    /// member can have if the connection must not count as a synchronous standby.
    pub fn application_name(&self, own: &MemberName) -> String {
        if self.member.as_str() == remote_primary::REMOTE {
            return format!("_standby-cluster~{own}~{}", self.epoch);
        }
        if self.is_forward {
            return format!("_forward~{own}~{}", self.epoch);
        }
        SyncName {
            member: own.clone(),
            incarnation: self.incarnation,
            epoch: self.epoch,
        }
        .to_string()
    }
}

/// Whether `pg_hba.conf` admits clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Gate {
    /// Only the daemon, and the replication and rewind roles.
    Closed,
    /// The configured client lines as well.
    Open,
}

/// Access rules in file order, as pairs of settings key and line.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct AccessLines {
    /// Lines for `pg_hba.conf`.
    pub hba: Vec<(String, String)>,
    /// Lines for `pg_ident.conf`.
    pub ident: Vec<(String, String)>,
}

impl AccessLines {
    pub(crate) fn all(&self) -> impl Iterator<Item = &(String, String)> {
        self.hba.iter().chain(&self.ident)
    }
}

/// What the configuration files are generated from.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConfigInputs {
    /// The server to stream from; `None` on a primary or a detached standby.
    pub upstream: Option<Upstream>,
    /// `synchronous_standby_names`, as text.
    pub sync_names: String,
    /// The sync quorum that `sync_names` was generated from; 0 if none has been set and
    /// `sync_names` is [`FENCE`].
    #[serde(default)]
    pub rule: SyncQuorumId,
    /// Whether clients may connect.
    pub gate: Gate,
    /// The cluster-wide parameters for this role. The member's config file overrides them.
    pub parameters: BTreeMap<String, String>,
    /// The parameters set for this member at runtime. They override all others.
    #[serde(default)]
    pub member_parameters: BTreeMap<String, String>,
    /// The cluster-wide access rules for this role, used while the server is open to clients.
    #[serde(default)]
    pub access: AccessLines,
    /// The other members, for `pg_hba.conf`.
    pub members: Vec<MemberAddress>,
    /// The networks and host names of the paired site's servers, for `pg_hba.conf`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub paired_networks: Vec<String>,
    /// The hosts of the endpoint's poolers, including this one. Empty if it is off.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub pooler_hosts: Vec<MemberAddress>,
    /// The names of the permanent slots, for which `max_replication_slots` must have room.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub permanent_slots: Vec<String>,
    /// `restore_command`; cleared by `detach`.
    pub restore_command: Option<String>,
    /// `archive_command`, when archiving is on.
    pub archive_command: Option<String>,
    /// Whether sessions on a standby survive its promotion (`docs/internals/design.md`, section 7).
    #[serde(default)]
    pub keeps_sessions: bool,
    /// Disables the apply delay regardless of the parameters, because the WAL on this standby is
    /// needed now.
    #[serde(default)]
    pub replays_at_once: bool,
    /// The cluster's id, which a promotion records in the timeline history file.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cluster_id: Option<String>,
    /// Whether job schedulers are held back.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub holds_jobs: bool,
}

impl Default for ConfigInputs {
    /// An isolated server: no upstream, no commit acknowledged, no clients admitted.
    fn default() -> Self {
        Self {
            upstream: None,
            sync_names: FENCE.to_owned(),
            rule: SyncQuorumId::default(),
            gate: Gate::Closed,
            parameters: BTreeMap::new(),
            member_parameters: BTreeMap::new(),
            access: AccessLines::default(),
            members: Vec::new(),
            paired_networks: Vec::new(),
            pooler_hosts: Vec::new(),
            permanent_slots: Vec::new(),
            restore_command: None,
            archive_command: None,
            keeps_sessions: false,
            replays_at_once: false,
            cluster_id: None,
            holds_jobs: false,
        }
    }
}

/// How a running server is asked to stop.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StopMode {
    /// Terminates sessions, then writes a shutdown checkpoint.
    Fast,
    /// Exits at once; the next start runs crash recovery.
    Immediate,
}

/// The progress of a clone or backup.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Progress {
    /// Bytes written so far.
    pub done_bytes: u64,
    /// Bytes expected, when known.
    pub total_bytes: Option<u64>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_secret_is_never_printed() {
        let role = Role {
            name: "replicator".into(),
            password: Secret::new("hunter2"),
        };
        assert!(!format!("{role:?}").contains("hunter2"));
    }

    #[test]
    fn sync_name_contains_member_incarnation_and_epoch() {
        let upstream = Upstream {
            member: "n2".parse().expect("valid"),
            host: "127.0.0.1".into(),
            port: 5432,
            epoch: Epoch(7),
            incarnation: Incarnation(0xab),
            slot: None,
            is_forward: false,
            only_named: false,
        };
        assert_eq!(
            upstream.application_name(&"n1".parse().expect("valid")),
            "n1~000000ab~7"
        );
    }
}
