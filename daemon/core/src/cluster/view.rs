//! The only inputs of a decision: immutable views, gathered once for it.

use std::collections::BTreeMap;
use std::time::Duration;

use super::report::{Health, LongOperation, MemberReport, ReceivedReport};
use super::state::ClusterState;
use crate::base::lease::{BootTime, Holder, LeaseTimes};
use crate::base::remote_primary::RemotePrimary;
use crate::base::{Cause, Epoch, Incarnation, MemberName, NodeId, PostgresStatus, WalEnd};
use crate::features::sites::state::SiteView;

/// How many leases the members get to report again after the leader stalled or was cut off. Without a
/// limit, a leader that stalls now and then would never time out a dead member.
const RECONNECTION_LEASES: u32 = 3;

static NO_PROGRESS: BTreeMap<MemberName, Duration> = BTreeMap::new();

/// The input of the leader's control loop.
#[derive(Clone, Debug)]
pub struct ClusterView<'a> {
    /// The leader's own Raft id.
    pub me: NodeId,
    /// The applied cluster state. This process is the Raft leader and is ready.
    pub state: &'a ClusterState,
    /// The current lease and Raft timing.
    pub times: LeaseTimes,
    /// Each member's latest report. A member is absent if it has not reported to this process. A report
    /// can be from an earlier term, so use [`Self::silent_for`] to time a member out.
    pub reports: &'a BTreeMap<MemberName, ReceivedReport>,
    /// How long this process has been leader.
    pub leading_for: Duration,
    /// Whether a majority of the voters has recently been able to call this leader.
    pub is_called_by_quorum: bool,
    /// How long this leader has been running and in contact with a quorum, without interruption.
    pub listening_for: Duration,
    /// How much of that time the primary has been responding and renewing its lease, without interruption.
    pub renewing_for: Duration,
    /// The time since this leader last saw a promotion in progress. Standbys attach only after it.
    pub promoted_for: Duration,
    /// The time since the latest of: process start, becoming leader, and the last confirmed
    /// renewal.
    pub base_age: Duration,
    /// The time since the latest grant was committed or applied locally.
    pub grant_age: Option<Duration>,
    /// Whether every lease that may be outstanding has expired.
    pub lease_waited_out: bool,
    /// The time remaining until `lease_waited_out`.
    pub wait_left: Duration,
    /// The time since this process saw the latest epoch leave the `granted` phase.
    pub ended_age: Duration,
    /// The current Raft voters.
    pub voters: &'a [NodeId],
    /// The current Raft learners, each with whether it has caught up.
    pub learners: &'a [(NodeId, bool)],
    /// The time since this leader last asked another member to take over Raft leadership.
    pub elect_asked_age: Option<Duration>,
    /// Whether the previous lease length has been waited out since the latest of: applying the
    /// change, becoming leader, and process start.
    pub previous_lease_settled: bool,
    /// The ages of the grants of the last ten minutes, oldest first.
    pub recent_grants: &'a [Duration],
    /// For each open request, the time since this leader first saw it in its current step.
    pub request_ages: &'a BTreeMap<crate::base::RequestId, Duration>,
    /// The time since each member last made progress with slow work. See [`Self::stalled_for`].
    pub progress_ages: &'a BTreeMap<MemberName, Duration>,
    /// The leader's wall clock in Unix milliseconds, never used for safety. `None` disables
    /// scheduled actions.
    pub wall_unix_ms: Option<u64>,
    /// The paired site, and the timers of site operations.
    pub site: SiteView<'a>,
    /// The time since this leader first saw the latest upgrade in its current stage.
    pub upgrade_age: Duration,
}

impl<'a> ClusterView<'a> {
    /// A view of a quiescent cluster: all leases have expired, and there are no recent grants,
    /// leadership requests or learners. Used for hypothetical questions, such as the outcome of a
    /// failover now.
    pub fn settled(
        me: NodeId,
        state: &'a ClusterState,
        reports: &'a BTreeMap<MemberName, ReceivedReport>,
        voters: &'a [NodeId],
        request_ages: &'a BTreeMap<crate::base::RequestId, Duration>,
    ) -> ClusterView<'a> {
        ClusterView {
            me,
            state,
            times: state.settings.times(),
            reports,
            leading_for: Duration::ZERO,
            is_called_by_quorum: true,
            listening_for: Duration::MAX,
            renewing_for: Duration::MAX,
            promoted_for: Duration::MAX,
            base_age: Duration::ZERO,
            grant_age: None,
            lease_waited_out: true,
            wait_left: Duration::ZERO,
            ended_age: Duration::ZERO,
            voters,
            learners: &[],
            elect_asked_age: None,
            previous_lease_settled: false,
            recent_grants: &[],
            request_ages,
            progress_ages: &NO_PROGRESS,
            wall_unix_ms: None,
            site: SiteView::default(),
            upgrade_age: Duration::ZERO,
        }
    }

    /// The maximum age of a fresh report. It is well above the report interval.
    pub fn fresh_within(&self) -> Duration {
        (self.times.renew * 4).max(Duration::from_millis(600))
    }

    /// How long this leader has waited for the member's next report. The members report only to the
    /// leader, so the time in which another one led does not count. Nor does the time before this one
    /// stalled or was cut off, until the members have had time to reconnect.
    pub fn silent_for(&self, member: &MemberName) -> Duration {
        let waited = if self.listening_for > self.times.lease * RECONNECTION_LEASES {
            self.leading_for
        } else {
            self.leading_for.min(self.listening_for)
        };
        let seen = self.reports.get(member);
        seen.map_or(waited, |seen| seen.age.min(waited))
    }

    /// The part of a step's `age` since one of the `members` that it waits for last made progress.
    pub fn stalled_for<'m>(
        &self,
        age: Duration,
        members: impl IntoIterator<Item = &'m MemberName>,
    ) -> Duration {
        let members = members.into_iter();
        let ages = members.filter_map(|name| self.progress_ages.get(name));
        ages.copied().fold(age, Duration::min)
    }

    /// Whether the member's latest report shows suspected or confirmed corruption.
    pub fn is_corrupt(&self, member: &MemberName) -> bool {
        let seen = self.reports.get(member);
        seen.is_some_and(|seen| seen.report.health.is_corrupt())
    }

    /// The fresh reports of the database members.
    pub fn fresh_databases(&self) -> impl Iterator<Item = &MemberReport> {
        self.state
            .databases()
            .filter_map(|(name, _)| self.fresh(name))
    }

    /// A member's latest report, if it is fresh.
    pub fn fresh(&self, member: &MemberName) -> Option<&MemberReport> {
        self.reports
            .get(member)
            .filter(|seen| seen.age <= self.fresh_within())
            .map(|seen| &*seen.report)
    }
}

/// Marks a data directory that must not be started, such as one with an interrupted rewind or
/// clone.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Marker {
    /// initdb was started.
    Initdb,
    /// A clone into the data directory was started.
    Clone,
    /// pg_rewind was started.
    Rewind,
    /// The server left recovery without a grant, so its writes are not part of the cluster's
    /// history.
    Strayed,
}

/// The state that a member persists outside PGDATA.
#[derive(Clone, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[serde(deny_unknown_fields)]
pub struct DurableState {
    /// The incarnation of its data directory.
    pub incarnation: Option<Incarnation>,
    /// The member never acknowledges WAL from an epoch below this one.
    pub min_epoch: Epoch,
    /// The latest epoch whose grant the member has consumed.
    pub used: Epoch,
    /// The epoch in which this server was promoted, until it rejoins as a standby.
    #[serde(default)]
    pub promoted: Epoch,
    /// The latest epoch whose WAL may be in the data directory. It is persisted before the member
    /// follows a primary, is promoted or is rewound, and before a clone is used. `None` if there is
    /// none yet or an older version wrote the record.
    #[serde(default)]
    pub line: Option<Epoch>,
    /// Set while the data directory must not be started.
    pub marker: Option<Marker>,
    /// The data directory kept from before a cluster restore.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "aside")]
    pub previous_data: Option<PreRestoreData>,
    /// The primary's position when a clone replaced the data directory. The replaced directory is kept
    /// until the new one contains this position.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replaced_at: Option<WalEnd>,
    /// The major version to run, once an upgrade has overridden that of the configured binaries.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub major: Option<u32>,
    /// Unfinished work for an upgrade.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub conversion: Option<crate::features::upgrade::state::Conversion>,
}

impl DurableState {
    /// The name of its file in the state directory.
    pub const FILE: &str = "member.json";

    /// The restore or upgrade that the previous data directory can undo. That needs a directory
    /// without an interrupted rewind or clone, whose files no later WAL has changed.
    pub fn intact_previous_data(&self) -> Option<&crate::base::RequestId> {
        let previous = self.previous_data.as_ref()?;
        let is_whole = previous.marker.is_none() && previous.incarnation.is_some();
        let is_changed = previous.is_linked && self.line.is_some();
        (is_whole && !is_changed).then_some(&previous.restore)
    }
}

/// The data directory from before a restore or upgrade, kept unchanged next to the one in use.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PreRestoreData {
    /// The restore or upgrade that replaced it.
    pub restore: crate::base::RequestId,
    /// Its incarnation, or `None` if the member had no data directory.
    pub incarnation: Option<Incarnation>,
    /// The epoch in which it was promoted, if it had not rejoined as a standby since.
    pub promoted: Epoch,
    /// The latest epoch whose WAL it may contain.
    pub line: Option<Epoch>,
    /// The marker that it had, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub marker: Option<Marker>,
    /// Whether it is being moved back. The directory that replaced it is already removed.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_returning: bool,
    /// Its major version, if an upgrade or its undo replaced it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub major: Option<u32>,
    /// Whether it shares its files with the directory that replaced it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_linked: bool,
}

/// A clone that failed for lack of disk space.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct InsufficientSpace {
    /// The number of bytes still needed when the clone was aborted.
    pub needs_bytes: u64,
    /// The number of bytes free at that time.
    pub has_bytes: u64,
    /// Whether the clone would not fit even after removing the old data directory.
    pub even_in_place: bool,
}

/// Why a member of a standby cluster cannot follow its upstream. This is not persisted: a restarted
/// daemon compares the histories again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SourceConflict {
    /// The result of the comparison.
    pub kind: ConflictKind,
    /// When it was last confirmed.
    pub checked_at: BootTime,
}

/// How the data of an upstream conflicts with this member's.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConflictKind {
    /// The upstream has a different database.
    OtherDatabase {
        /// Its system identifier.
        system_identifier: u64,
    },
    /// The upstream is a primary on the same history, with less WAL.
    Behind,
    /// This member has WAL that is not in the upstream's history.
    Diverged(Divergence),
}

/// The diverged data of a member of a standby cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Divergence {
    /// The member's end of WAL.
    pub end: WalEnd,
    /// The last common LSN, or `None` if `pg_rewind` cannot find it.
    pub fork: Option<crate::base::Lsn>,
    /// The applied log index when the divergence was found.
    pub found_at_index: u64,
    /// Whether a copy of the data is kept.
    pub copy: CopyState,
}

/// The progress of the copy of diverged data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CopyState {
    /// Not attempted yet.
    Missing,
    /// The last attempt failed for lack of disk space.
    NoSpace(InsufficientSpace),
    /// The copy is complete and durable.
    Kept,
}

/// The upstream in a server's configuration files. Unlike the server's status, it has the address,
/// and is known before the server accepts connections.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ConfiguredUpstream {
    /// Another member, with the address that PostgreSQL connects to, if it does.
    Member(MemberName, Option<crate::base::address::Address>),
    /// The source of a standby cluster.
    Remote(RemotePrimary),
}

/// The guard's report on the PostgreSQL processes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ProcessSet {
    /// Whether it is verified that no process of this PostgreSQL server exists.
    pub is_empty: bool,
    /// The epoch for which the guard enforces a lease deadline.
    pub armed: Option<Epoch>,
    /// Whether the data directory has processes that the guard did not start.
    pub has_foreign: bool,
    /// Whether the guard is responding.
    pub guard_responds: bool,
    /// Whether the guard suspends the processes at that deadline instead of killing them.
    pub suspends: bool,
    /// Whether they are suspended now.
    pub is_suspended: bool,
}

/// The input of a member's control loop.
#[derive(Clone, Debug)]
pub struct MemberView<'a> {
    /// This host's clock.
    pub now: BootTime,
    /// This member's name.
    pub me: &'a MemberName,
    /// Whether this member is a witness, without PostgreSQL.
    pub is_witness: bool,
    /// The locally applied cluster state, which may be stale.
    pub state: &'a ClusterState,
    /// Whether this process has caught up with a leader's commit index since it started. Until then
    /// the state may predate the restart, and PostgreSQL is neither started nor stopped based on
    /// it.
    pub state_is_current: bool,
    /// The current lease and Raft timing.
    pub times: LeaseTimes,
    /// The member's persisted state.
    pub durable: &'a DurableState,
    /// The state of the PostgreSQL server.
    pub postgres: &'a PostgresStatus,
    /// System identifier of the data directory, when it has one.
    pub system_identifier: Option<u64>,
    /// The major version of the binaries in use.
    pub major: u32,
    /// The guard's report on the PostgreSQL processes.
    pub set: &'a ProcessSet,
    /// The lease that this member holds.
    pub holder: &'a Holder,
    /// Probe and check results.
    pub health: &'a Health,
    /// The long-running operation in progress.
    pub busy: Option<&'a LongOperation>,
    /// The seal for the current `min_epoch`, once verified.
    pub seal: Option<&'a crate::base::SealReport>,
    /// Whether the post-promotion steps are complete: the timeline's fork LSN is known and the
    /// roles exist.
    pub is_prepared: bool,
    /// The switchover for which writers were drained, with the flush LSN afterwards.
    pub drained: Option<&'a (crate::base::RequestId, crate::base::Lsn)>,
    /// The latest restart, reload or reinit request that this member completed.
    pub done_request: Option<&'a crate::base::RequestId>,
    /// The epoch whose `Release` is being sent to the leader.
    pub releasing: Option<Epoch>,
    /// The epoch that this member abandoned by killing PostgreSQL, and the reason.
    pub abandoned_epoch: Option<&'a (Epoch, Cause)>,
    /// Whether the stopped server's end of WAL could not be read from disk, so recovery must
    /// determine it.
    pub cannot_read_wal: bool,
    /// Whether the server was stopped because it diverged, and has not been rewound since.
    pub needs_rewind: bool,
    /// Whether the last rewind failed in a way that requires a clone.
    pub rewind_impossible: bool,
    /// In a standby cluster, why this member cannot follow its current upstream.
    pub source_conflict: Option<SourceConflict>,
    /// The upstream that PostgreSQL is configured for, if any.
    pub configured_upstream: Option<&'a ConfiguredUpstream>,
    /// The flush mark of this incarnation, as known to this or any other member.
    pub high_water: Option<crate::base::Lsn>,
    /// The switch point of the server's timeline, if its history file shows that clusterd made the
    /// promotion. Read only for a timeline that the member was not configured to follow.
    pub managed_fork: Option<crate::base::Lsn>,
    /// Set if a recent clone failed for lack of disk space.
    pub insufficient_space: Option<&'a InsufficientSpace>,
    /// The standby from which the last clone failed. The next clone uses the primary.
    pub failed_clone_source: Option<&'a MemberName>,
    /// The `replicatefrom` upstream that recently sent no WAL. The member streams from the primary
    /// instead.
    pub failed_upstream: Option<&'a MemberName>,
    /// Whether the old data directory may be removed before a clone if both do not fit.
    pub clones_in_place: bool,
    /// The time since a stall that says nothing about this server, such as one of all members.
    pub undisturbed_for: Duration,
    /// All members' reports, as last relayed by the leader.
    pub reports: &'a BTreeMap<MemberName, ReceivedReport>,
}

impl MemberView<'_> {
    /// The recent reports of the other database members.
    pub fn others(&self) -> impl Iterator<Item = &MemberReport> {
        let databases = self.state.databases();
        databases.filter_map(|(name, _)| self.recent(name))
    }

    /// How long a probe may fail before its server is stopped.
    pub fn probe_limit(&self) -> Duration {
        Duration::from_millis(self.state.settings.probe_limit_ms)
    }

    /// Another member's report, unless it is older than a lease.
    pub fn recent(&self, member: &MemberName) -> Option<&MemberReport> {
        let seen = self.reports.get(member).filter(|_| member != self.me)?;
        (seen.age <= self.times.lease).then_some(&seen.report)
    }
}

/// This many failovers within ten minutes ([`ClusterView::recent_grants`]) delay the next one.
pub const FLAPPING_THRESHOLD: usize = 3;

/// Grants within this window count towards [`FLAPPING_THRESHOLD`].
pub const FLAPPING_WINDOW: Duration = Duration::from_secs(600);
