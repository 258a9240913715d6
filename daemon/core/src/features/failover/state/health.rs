//! What a member reports about its ability to be or to become the primary.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::base::MemberName;
use crate::base::collations::Collations;
use crate::base::member::Probe;
use crate::base::volumes::MissingVolume;

/// This part of a member's [`Health`](crate::Health).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FailoverHealth {
    /// Write + fdatasync on the data volume.
    pub data_volume: Option<Probe>,
    /// Write + fdatasync on the WAL volume.
    pub wal_volume: Option<Probe>,
    /// A local commit (primary only).
    pub commit: Option<Probe>,
    /// Set while new sessions fail in every database, for a reason that may lie with this host.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub login_failure: Option<LoginFailure>,
    /// This member's result for the databases in which new sessions fail on some member.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub suspect_databases: BTreeMap<String, DatabaseLogin>,
    /// While the server is late: milliseconds since its processes were last seen computing.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub computed_age_ms: Option<u64>,
    /// Whether slow work, such as recovery, a promotion or a shutdown, has recently made progress.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_advancing: bool,
    /// Free bytes on the data volume.
    pub free_bytes: Option<u64>,
    /// Set while its data is incomplete.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub missing_volume: Option<Box<MissingVolume>>,
    /// The host's versions of the databases' default collations, or `None` if they are not known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub collations: Option<Collations>,
    /// The members that have just called this one. A member without a Raft leader calls all others.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub callers: BTreeSet<MemberName>,
    /// The members whose host has recently refused a connection from this one.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub refused_by: BTreeSet<MemberName>,
    /// On a primary: a service manager restarts its daemon after a crash.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_supervised: bool,
    /// On a primary: its daemon is about to restart, or has not renewed the lease since.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_restarting: bool,
    /// Whether it fetches archived WAL as the target of a forced failover.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub reads_archive: bool,
    /// The longest Raft election with the timers this daemon runs with, in milliseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub raft_election_ms: Option<u64>,
}

impl FailoverHealth {
    /// The databases in which new sessions fail, each with the duration in milliseconds.
    pub fn failing_databases(&self) -> impl Iterator<Item = (&String, u64)> {
        let results = self.suspect_databases.iter();
        results.filter_map(|(name, result)| match result {
            DatabaseLogin::Works => None,
            DatabaseLogin::Fails { for_ms } => Some((name, *for_ms)),
        })
    }

    /// Whether a database has failed here for `limit_ms`, and is known to work on `other`.
    pub fn lacks_database_of(&self, other: &FailoverHealth, limit_ms: u64) -> bool {
        self.failing_databases().any(|(name, for_ms)| {
            for_ms >= limit_ms && other.suspect_databases.get(name) == Some(&DatabaseLogin::Works)
        })
    }

    /// Whether every database that fails here fails on `other` too.
    pub fn fails_only_like(&self, other: &FailoverHealth) -> bool {
        let mut failing = self.failing_databases();
        failing.all(|(name, _)| other.failing_databases().any(|(theirs, _)| theirs == name))
    }
}

/// What new sessions in one database get.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum DatabaseLogin {
    /// The latest one worked.
    Works,
    /// They fail. The check `database-logins` has the error.
    Fails {
        /// The time since the first failure.
        for_ms: u64,
    },
}

/// Consecutive logins that one postmaster has failed. The check `logins` has the error.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LoginFailure {
    /// When the postmaster started, unless it has never answered.
    pub started_unix_ms: Option<u64>,
    /// The time from the first failure to the latest.
    pub for_ms: u64,
    /// Whether the previous postmaster failed them too.
    pub survived_restart: bool,
}

impl LoginFailure {
    /// Whether it can concern the postmaster with this start time, which has only seconds without SQL.
    pub fn is_of(&self, started_unix_ms: Option<u64>) -> bool {
        match (self.started_unix_ms, started_unix_ms) {
            (Some(own), Some(other)) => own.abs_diff(other) < 2000,
            (_, other) => other.is_none(),
        }
    }
}
