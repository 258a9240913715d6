//! The report that each member sends to the leader.

use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::base::check::CheckResult;
use crate::base::{
    Addresses, Epoch, Incarnation, Lsn, MemberName, NodeId, PostgresStatus, RequestId, SealReport,
    Tags,
};
use crate::features::backups::state::health::BackupsHealth;
use crate::features::endpoint::state::health::EndpointHealth;
use crate::features::endpoint::state::setting::AddressKind;
use crate::features::failover::state::flush_marks::FlushMarks;
use crate::features::failover::state::health::FailoverHealth;
use crate::features::membership::health::MembershipHealth;
use crate::features::replication::state::health::ReplicationHealth;
use crate::features::replication::state::sync_standbys::SyncReport;
use crate::features::restore::state::health::RestoreHealth;
use crate::features::scrubs::health::ScrubsHealth;
use crate::features::scrubs::state::IntegrityReport;
use crate::features::settings::health::SettingsHealth;
use crate::features::settings::pending::PendingRestart;
use crate::features::sites::state::health::SitesHealth;
use crate::features::slots::health::SlotsHealth;
use crate::features::status::report::ChecksHealth;

/// A member's health, apart from the state of PostgreSQL. The fields of all parts are sent as one
/// object, so their names must differ.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Health {
    /// Its ability to be or to become the primary.
    #[serde(flatten)]
    pub failover: FailoverHealth,
    /// Commits and standbys, if it is the primary.
    #[serde(flatten)]
    pub replication: ReplicationHealth,
    /// Its replication slots.
    #[serde(flatten)]
    pub slots: SlotsHealth,
    /// Its daemon.
    #[serde(flatten)]
    pub membership: MembershipHealth,
    /// The effect of the settings.
    #[serde(flatten)]
    pub settings: SettingsHealth,
    /// Its repository, archiving and backup jobs.
    #[serde(flatten)]
    pub backups: BackupsHealth,
    /// Its part in a restore.
    #[serde(flatten)]
    pub restore: RestoreHealth,
    /// The other site.
    #[serde(flatten)]
    pub sites: SitesHealth,
    /// Corruption.
    #[serde(flatten)]
    pub scrubs: ScrubsHealth,
    /// Its pooler and addresses.
    #[serde(flatten)]
    pub endpoint: EndpointHealth,
    /// Its checks and its host.
    #[serde(flatten)]
    pub status: ChecksHealth,
    /// How much WAL this member knows each data directory to have flushed.
    // Not in a part, because serde cannot flatten a map with numbers as its keys.
    #[serde(default, skip_serializing_if = "FlushMarks::is_empty")]
    pub flush_marks: FlushMarks,
}

impl Health {
    /// Whether the member's host has this virtual IP address.
    pub fn holds(&self, kind: AddressKind) -> bool {
        match kind {
            // Members of earlier releases report only this field.
            AddressKind::Pooler => self.endpoint.pooler.as_ref().is_some_and(|it| it.holds_vip),
            AddressKind::Primary | AddressKind::Read => self
                .endpoint
                .addresses
                .as_ref()
                .is_some_and(|it| it.held.contains(&kind)),
        }
    }

    /// Whether corruption is suspected or confirmed.
    pub fn is_corrupt(&self) -> bool {
        let integrity = self.scrubs.integrity.as_ref();
        integrity.is_some_and(|integrity| integrity.damage.is_some())
    }

    /// Whether a standby on this member can fetch archived WAL.
    pub fn reads_archive(&self) -> bool {
        self.backups.reads_repository || self.backups.has_restore_command
    }

    /// Whether the data volume is so full that logins can fail, because a new session may have to write
    /// the relation cache files.
    pub fn is_too_full_for_logins(&self) -> bool {
        self.failover
            .free_bytes
            .is_some_and(|free| free < 512 << 10)
    }

    /// Whether the named check ran and found a problem.
    pub fn fails(&self, check: crate::base::finding::Code) -> bool {
        matches!(
            self.status.checks.get(check.name()),
            Some(CheckResult::Failed(_))
        )
    }
}

impl MemberReport {
    /// The scrub results, if they describe the current data directory.
    pub fn integrity(&self) -> Option<&IntegrityReport> {
        let integrity = self.health.scrubs.integrity.as_deref();
        integrity.filter(|integrity| integrity.incarnation == self.incarnation)
    }

    /// Whether a scrub has found corruption in the current data directory.
    pub fn is_confirmed_corrupt(&self) -> bool {
        self.integrity()
            .is_some_and(IntegrityReport::is_confirmed_corrupt)
    }

    /// The changes that require a restart of the running server. Empty if no server is running or
    /// they are not yet known.
    pub fn pending_restart(&self) -> &[PendingRestart] {
        let started = self.postgres.started_unix_ms();
        let pending = self.health.settings.pending_restart.as_ref();
        pending
            .filter(|pending| Some(pending.of_unix_ms) == started)
            .map_or(&[], |pending| &pending.what)
    }
}

/// A long-running operation on a member.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LongOperation {
    /// The operation: `initdb`, `clone`, `rewind`, …
    pub with: String,
    /// The elapsed time, in milliseconds.
    pub for_ms: u64,
    /// Progress in bytes (done and to do), if known.
    pub bytes: Option<(u64, u64)>,
    /// The current step with its rate and time left, for display. Empty if unknown.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub detail: String,
}

/// The status that a member sends to the leader several times a second. Never stored in the Raft
/// log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberReport {
    /// The reporting member.
    pub member: MemberName,
    /// Its Raft node id, as read from its log store.
    pub node: NodeId,
    /// The boot id and start counter of its daemon, used to detect restarts.
    pub daemon_start: String,
    /// Its clusterd version.
    pub version: String,
    /// Its addresses.
    pub addresses: Addresses,
    /// Its tags.
    pub tags: Tags,
    /// The incarnation of its data directory, if it has one.
    pub incarnation: Option<Incarnation>,
    /// System identifier of its data directory.
    pub system_identifier: Option<u64>,
    /// The server version number, such as 150020. Derived from the data directory's major version
    /// if the server is not running.
    pub server_version: Option<u32>,
    /// The state of its PostgreSQL server.
    pub postgres: PostgresStatus,
    /// The persisted lowest epoch whose WAL it will acknowledge.
    pub min_epoch: Epoch,
    /// The latest epoch whose grant it has consumed.
    pub used: Epoch,
    /// Its seal for `min_epoch`, once verified.
    pub seal: Option<SealReport>,
    /// Whether the guard has verified that no PostgreSQL process exists.
    pub set_is_empty: bool,
    /// The remaining lease time in milliseconds, if it holds the lease.
    pub lease_left_ms: Option<u64>,
    /// The index of the newest applied Raft entry.
    pub applied_index: u64,
    /// Why the member cannot be promoted now. Empty if it can.
    pub not_promotable: Vec<String>,
    /// Probe and check results.
    pub health: Health,
    /// The long-running operation in progress, if any.
    pub busy: Option<LongOperation>,
    /// The members that were recently reachable from this one.
    pub hears: Vec<MemberName>,
    /// The switchover for which this primary has drained its writers, with the flush LSN
    /// afterwards.
    pub drained: Option<(RequestId, Lsn)>,
    /// The latest restart, reload or reinit request that this member completed.
    pub done_request: Option<RequestId>,
    /// The latest epoch in which this primary completed a checkpoint. pg_rewind can use it as a
    /// source only after that checkpoint.
    #[serde(default)]
    pub checkpointed: Epoch,
    /// Its synchronous replication status, if it is a primary.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sync: Option<SyncReport>,
    /// A description of the latest decision of its control loop.
    pub verdict: String,
}

/// A member's latest report and its age on the leader's clock.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReceivedReport {
    /// The report, shared because views are copied several times a second.
    pub report: Arc<MemberReport>,
    /// The time since the report arrived.
    pub age: Duration,
}

impl ReceivedReport {
    /// A report that arrived `age` ago.
    pub fn new(report: impl Into<Arc<MemberReport>>, age: Duration) -> Self {
        let report = report.into();
        ReceivedReport { report, age }
    }

    /// The report, copied first if it is shared.
    pub fn report_mut(&mut self) -> &mut MemberReport {
        Arc::make_mut(&mut self.report)
    }
}
