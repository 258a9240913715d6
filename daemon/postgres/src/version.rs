//! Differences between the supported major versions, 13 to 19. Version checks belong here.

use std::fmt;

use cluster_host::installation;

/// A major version of PostgreSQL.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Major(pub u32);

/// The oldest supported major version.
pub const OLDEST: Major = Major(installation::OLDEST_MAJOR);

impl Major {
    /// Parses `postgres (PostgreSQL) 15.18 (Debian …)` or the content of `PG_VERSION`.
    pub fn parse(text: &str) -> Option<Major> {
        installation::parse_major(text).map(Major)
    }

    /// Settings of newer versions that could end or prevent a session, with their neutral values.
    pub fn session_overrides(self) -> impl Iterator<Item = (&'static str, &'static str)> {
        [
            (14, "idle_session_timeout", "0"),
            (17, "transaction_timeout", "0"),
            (17, "event_triggers", "off"),
        ]
        .into_iter()
        .filter_map(move |(since, name, value)| (self.0 >= since).then_some((name, value)))
    }

    /// `idle_session_timeout` exists.
    pub fn has_idle_session_timeout(self) -> bool {
        self.0 >= 14
    }

    /// libpq compares an IP address with the `iPAddress` entries of a certificate.
    pub fn verifies_ip_addresses(self) -> bool {
        self.0 >= 15
    }

    /// `allow_alter_system` exists.
    pub fn has_allow_alter_system(self) -> bool {
        self.0 >= 17
    }

    /// Logical slots are copied to standbys: `sync_replication_slots`, `synchronized_standby_slots`.
    pub fn has_failover_slots(self) -> bool {
        self.0 >= 17
    }

    /// `pg_stat_checkpointer` exists.
    pub fn has_checkpointer_statistics(self) -> bool {
        self.0 >= 17
    }

    /// `pg_use_reserved_connections` and `reserved_connections` exist.
    pub fn has_reserved_connections(self) -> bool {
        self.0 >= 16
    }

    /// The startup process's wait events that mean it has run out of WAL and will retry shortly.
    pub fn retry_wait_events(self) -> &'static [&'static str] {
        // 13: documented under Timeout as RecoveryRetrieveRetryInterval; unchanged to 18.
        &["RecoveryRetrieveRetryInterval"]
    }

    /// `recovery_init_sync_method` exists.
    pub fn has_recovery_init_sync_method(self) -> bool {
        self.0 >= 14
    }

    /// pg_basebackup supports server-side compression and decompresses what it receives.
    pub fn has_server_compression(self) -> bool {
        self.0 >= 15
    }

    /// `pg_database_collation_actual_version()` exists.
    pub fn reports_collation_versions(self) -> bool {
        self.0 >= 15
    }

    /// `restore_command` can be changed with a reload.
    pub fn reloads_restore_command(self) -> bool {
        self.0 >= 14
    }

    /// A parameter that is `on` during recovery, and that a replication connection can show.
    pub fn recovery_parameter(self) -> &'static str {
        if self.0 >= 14 {
            "in_hot_standby"
        } else {
            "transaction_read_only"
        }
    }

    /// `initdb` enables checksums by default.
    pub fn enables_checksums(self) -> bool {
        self.0 >= 18
    }

    /// `pg_upgrade` has `--no-sync`.
    pub fn upgrades_without_sync(self) -> bool {
        self.0 >= 15
    }

    /// An upgrade from this version keeps logical slots and the state of subscriptions.
    pub fn upgrades_logical_replication(self) -> bool {
        self.0 >= 17
    }

    /// An upgrade to this version keeps most planner statistics.
    pub fn keeps_statistics_in_upgrade(self) -> bool {
        self.0 >= 18
    }

    /// `ANALYZE ONLY` exists.
    pub fn has_analyze_only(self) -> bool {
        self.0 >= 18
    }

    /// `client_connection_check_interval` exists.
    pub fn has_client_connection_check(self) -> bool {
        self.0 >= 14
    }
}

/// Extracts the version from the output of `postgres -V`, in the format of `server_version`.
pub fn from_version_output(output: &str) -> Option<String> {
    let (_, version) = output.trim().split_once("(PostgreSQL) ")?;
    Some(version.to_owned())
}

impl fmt::Display for Major {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}
