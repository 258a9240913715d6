//! The settings that applications depend on, in the form in which sites exchange them.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::ReportVersion;

/// Twice the limit of the cluster settings, which leaves room for the config file.
pub(crate) const MAX_BYTES: usize = 256 * 1024;

/// Parameters that describe a host, its hardware or its logs, by the start and the end of their names.
pub(crate) const HOST_PREFIXES: &str = "archive_ autovacuum_max_ autovacuum_worker_ bgwriter_ checkpoint_ \
    effective_ hot_standby_ huge_page io_ log_ logging_ maintenance_ max_parallel_ max_standby_ \
    recovery_ ssl syslog_ tcp_ wal_keep_ wal_receiver_ wal_retrieve_ wal_sender_";
pub(crate) const HOST_SUFFIXES: &str =
    "_buffers _cost _directory _file _keep_size _keyfile _mem _memory_type _wal_size";

/// The items of [`crate::features::status::host::HostFacts`] that a new active site needs too.
pub(crate) const HOST_ITEMS: [&str; 4] =
    ["callbacks.", "pgbouncer", "preload_libraries.", "webhooks."];

/// The value of one setting.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Value {
    /// The value, or [`MASK`] if it may be a secret or is unknown.
    pub text: String,
    /// Tells masked values apart, and is too short to reveal a secret.
    pub checksum: u16,
    /// Its key in the cluster settings. `None` if it is set on the hosts.
    pub key: Option<String>,
}

/// A line of `pg_hba.conf` or `pg_ident.conf`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct AccessLine {
    /// The line, without credentials.
    pub text: String,
    /// Its key in the cluster settings. `None` if it is in the config file.
    pub key: Option<String>,
    /// Whether it admits the site's own subnet, as the rule that `init` writes does.
    pub is_own_subnet: bool,
}

/// What a member's config file adds to the cluster settings. It holds no secret.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct FileSettings {
    pub(crate) hba: Vec<String>,
    pub(crate) parameters: BTreeMap<String, Value>,
    /// The replication and rewind roles, which the pairing admits.
    pub(crate) roles: Vec<String>,
}

/// What a primary of the site runs with.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SiteSettings {
    /// The PostgreSQL parameters that are set and do not describe a host.
    pub parameters: BTreeMap<String, Value>,
    /// The durability settings and the permanent slots, by key.
    pub cluster: BTreeMap<String, String>,
    /// The hooks, poolers and libraries in the config file or the settings.
    pub host_items: Vec<String>,
    /// The clients' lines of `pg_hba.conf`, in order.
    pub hba: Vec<AccessLine>,
    /// The lines of `pg_ident.conf`.
    pub ident: Vec<AccessLine>,
}

/// The last known settings of the active site, which a passive one keeps for a disaster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RecordedSettings {
    /// The report that they came from.
    pub version: ReportVersion,
    /// The settings.
    pub settings: SiteSettings,
}

/// The key of the pool mode. Its value is the flags that choose it.
pub(crate) const POOL_MODE: &str = "endpoint.pool_mode";
