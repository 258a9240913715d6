//! The report that each member sends to the leader.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::base::check::CheckResult;
use crate::base::collations::Collations;
use crate::base::member::Probe;
use crate::base::slot::SlotReport;
use crate::base::volumes::MissingVolume;
use crate::base::{
    Addresses, Epoch, Incarnation, Lsn, MemberName, NodeId, PostgresStatus, RequestId, SealReport,
    Tags,
};
use crate::features::backups::state::archive_audit::ArchiveAudit;
use crate::features::backups::state::archive_position::{ArchivePosition, DeliveredWal};
use crate::features::backups::state::archive_report::{ArchiveReport, RepositoryIdentity};
use crate::features::backups::state::job::{JobRecords, ManualJob};
use crate::features::backups::state::run::FailedBackup;
use crate::features::endpoint::state::setting::AddressKind;
use crate::features::failover::state::flush_marks::FlushMarks;
use crate::features::replication::state::sync_standbys::SyncReport;
use crate::features::scrubs::state::IntegrityReport;
use crate::features::settings::pending::{ParameterRefusal, PendingRestart, PendingRestartReport};
use crate::features::sites::state::{DivergedCopy, RemoteProbe, SurvivingWal};
use crate::features::slots::state::SlotStatus;

/// A member's health, apart from the state of PostgreSQL.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Health {
    /// Write + fdatasync on the data volume.
    pub data_volume: Option<Probe>,
    /// Write + fdatasync on the WAL volume.
    pub wal_volume: Option<Probe>,
    /// A local commit (primary only).
    pub commit: Option<Probe>,
    /// Free bytes on the data volume.
    pub free_bytes: Option<u64>,
    /// Whether commits on this primary were checked, so that the next three fields are meaningful.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub commits_watched: bool,
    /// Settings that lower `synchronous_commit` on this primary below what the mode guarantees, one
    /// per entry.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub commit_overrides: Vec<String>,
    /// Number of commits on this primary whose wait for a synchronous standby was cancelled, since
    /// the daemon started.
    #[serde(default)]
    pub cancelled_waits: u64,
    /// Number of terminated connections that acknowledged commits on this primary but belonged to
    /// no member, since the daemon started.
    #[serde(default)]
    pub strangers_ended: u64,
    /// Changes that require a restart, or `None` if not yet known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pending_restart: Option<PendingRestartReport>,
    /// Set if PostgreSQL failed to start with new parameters and runs with the previous ones.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub refusal: Option<ParameterRefusal>,
    /// The effect of the settings. `None` if the member's version does not report it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub settings_effect: Option<Box<crate::features::settings::effect::SettingsEffect>>,
    /// WAL archiving progress, if this is a primary that archives.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub archive: Option<ArchiveReport>,
    /// The result of the archive audit, if this member ran it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub audit: Option<ArchiveAudit>,
    /// The member's replication slots, and any missing permanent slots.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub slots: Vec<SlotReport>,
    /// What else a change of primary needs to know about them.
    #[serde(default, skip_serializing_if = "SlotStatus::is_empty")]
    pub slot_status: SlotStatus,
    /// Whether a backup repository is configured.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_repository: bool,
    /// Whether only a primary can back up to that repository.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub backs_up_primary_only: bool,
    /// Whether the member can read the repository: it is unencrypted, or the member has a key.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub reads_repository: bool,
    /// Always true. Members of 0.4.0 update the backup catalog only if every report says so.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub knows_catalogue: bool,
    /// The restore for which the member keeps an intact pre-restore data directory.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "keeps_aside")]
    pub keeps_previous_data: Option<RequestId>,
    /// Whether PostgreSQL is about to stop because the member was asked to leave.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_leaving: bool,
    /// The host's collation versions, or `None` if they are not known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub collations: Option<Collations>,
    /// What is compared between hosts. Absent in releases up to 0.2.0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub host: Option<Box<crate::features::status::host::HostFacts>>,
    /// A description of the progress of the copy that the member is making for a cluster restore.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restoring: Option<String>,
    /// A description of the progress of the backup that the member is taking and can cancel.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backing_up: Option<String>,
    /// The outcomes of jobs, whichever member ran them.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub job_records: JobRecords,
    /// The latest result of each check, by its name, such as `replication-login`.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub checks: BTreeMap<String, CheckResult>,
    /// The required checks that have no recent result.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub unknown_checks: BTreeSet<String>,
    /// How much WAL this member knows each data directory to have flushed.
    #[serde(default, skip_serializing_if = "FlushMarks::is_empty")]
    pub flush_marks: FlushMarks,
    /// The feature version of its daemon; absent in the first release.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub feature_version: Option<u32>,
    /// The longest Raft election with the timers this daemon runs with, in milliseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub raft_election_ms: Option<u64>,
    /// The server log cannot be searched, so `cancelled_waits` is incomplete.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub cancelled_waits_unknown: bool,
    /// The backup repository that this member expects to find.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub repository: Option<RepositoryIdentity>,
    /// Whether its configured repository belongs to another cluster.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_foreign_repository: bool,
    /// Its backup configuration.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backup: Option<Box<crate::features::backups::state::repository::BackupSetupReport>>,
    /// Its config file has a `restore_command`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_restore_command: bool,
    /// Set while its data is incomplete.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub missing_volume: Option<Box<MissingVolume>>,
    /// What is known about corruption in its data directory.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub integrity: Option<Box<IntegrityReport>>,
    /// The probe of the source of a standby cluster, or of the target of a demotion.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub remote: Option<Box<RemoteProbe>>,
    /// In a standby cluster, the last commit in the WAL that this member has replayed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_commit: Option<Box<SurvivingWal>>,
    /// The copies of diverged data that the member keeps.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub diverged_copies: Vec<DivergedCopy>,
    /// On a primary: for each late standby, the milliseconds since its flush position advanced.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub standby_progress_ms: BTreeMap<MemberName, u64>,
    /// On a primary: the stalled standbys whose replication connection shows no network fault.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub intact_links: BTreeSet<MemberName>,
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
    /// The running manual jobs, and the last manual verification and prune that ended.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub jobs: Vec<ManualJob>,
    /// Set if this daemon's latest backup failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failed_backup: Option<FailedBackup>,
    /// Set while the pooler is enabled, or its services have not stopped.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub endpoint: Option<Box<crate::features::endpoint::state::EndpointReport>>,
    /// Set while the endpoint is enabled, or the host may have one of its direct addresses.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub addresses: Option<Box<crate::features::endpoint::state::AddressesReport>>,
    /// Whether it fetches archived WAL as the target of a forced failover.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub reads_archive: bool,
    /// How far this member had archived when it last was the primary.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub archive_position: Option<ArchivePosition>,
    /// The latest stranded WAL that it knows to be archived.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub delivered_wal: Option<DeliveredWal>,
    /// The other members that it last saw with stranded WAL. A new Raft leader has no report of a stopped one.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub wal_holders: Vec<MemberName>,
    /// The poolers that follow this member.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub poolers: Option<Box<crate::features::endpoint::state::PoolersReport>>,
}

impl Health {
    /// Whether the member's host has this virtual IP address.
    pub fn holds(&self, kind: AddressKind) -> bool {
        match kind {
            // Members of earlier releases report only this field.
            AddressKind::Pooler => self.endpoint.as_ref().is_some_and(|it| it.holds_vip),
            AddressKind::Primary | AddressKind::Read => self
                .addresses
                .as_ref()
                .is_some_and(|it| it.held.contains(&kind)),
        }
    }

    /// Whether corruption is suspected or confirmed.
    pub fn is_corrupt(&self) -> bool {
        let integrity = self.integrity.as_ref();
        integrity.is_some_and(|integrity| integrity.damage.is_some())
    }

    /// Whether a standby on this member can fetch archived WAL.
    pub fn reads_archive(&self) -> bool {
        self.reads_repository || self.has_restore_command
    }

    /// Whether the data volume is so full that logins can fail, because a new session may have to write
    /// the relation cache files.
    pub fn is_too_full_for_logins(&self) -> bool {
        self.free_bytes.is_some_and(|free| free < 512 << 10)
    }

    /// Whether the named check ran and found a problem.
    pub fn fails(&self, check: crate::base::finding::Code) -> bool {
        matches!(self.checks.get(check.name()), Some(CheckResult::Failed(_)))
    }
}

impl MemberReport {
    /// The scrub results, if they describe the current data directory.
    pub fn integrity(&self) -> Option<&IntegrityReport> {
        let integrity = self.health.integrity.as_deref();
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
        let started = match &self.postgres {
            PostgresStatus::Primary(primary) => primary.started_unix_ms,
            PostgresStatus::Standby(standby) => standby.started_unix_ms,
            _ => return &[],
        };
        let pending = self.health.pending_restart.as_ref();
        pending
            .filter(|pending| pending.of_unix_ms == started)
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
