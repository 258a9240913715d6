//! The replicated cluster state. Only [`super::apply::apply`] changes it.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::base::lineage::GenerationLineage;
use crate::base::postgres::Standby;
use crate::base::{
    ClusterId, ClusterName, Epoch, EpochState, Generation, Ledger, Member, MemberKind, MemberName,
    NodeId, Phase, RequestId, SyncQuorum, SyncQuorumId, Tags,
};
use crate::features::backups::state::catalog::CataloguedBackup;
use crate::features::backups::state::run::BackupRun;
use crate::features::drills::state::Drills;
use crate::features::failover::state::{FastForward, MissingMembers};
use crate::features::history::entry::{EventKind, HistoryEntry};
use crate::features::history::state::Presence;
use crate::features::planned_work::state::Pause;
use crate::features::planned_work::state::maintenance::Maintenance;
use crate::features::planned_work::state::request::Request;
use crate::features::planned_work::state::schedule::{Schedule, ScheduleSlot};
use crate::features::planned_work::state::shutdown::{FinalWal, Shutdown};
use crate::features::quorum_recovery::state::QuorumRecovery;
use crate::features::replication::state::sync_bypass::SyncBypass;
use crate::features::replication::{archive_only, cascade, delayed};
use crate::features::restore::state::Restore;
use crate::features::restore::state::origin::BackupOrigin;
use crate::features::scrubs::state::IntegrityState;
use crate::features::security::state::SecurityState;
use crate::features::settings::revision::SettingsRevision;
use crate::features::settings::values::Settings;
use crate::features::sites::state::SiteState;
use crate::features::snapshots::state::{Origin, Snapshot, SnapshotId};
use crate::features::upgrade::state::Upgrades;

/// The identity of a cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Identity {
    /// A random id, generated when the Raft group formed.
    pub id: ClusterId,
    /// The configured cluster name.
    pub name: ClusterName,
    /// The current generation.
    pub generation: Generation,
}

/// All persistent cluster state, replicated through Raft.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ClusterState {
    /// The cluster's identity. `None` until `Form` is applied.
    pub identity: Option<Identity>,
    /// The members, by name.
    pub members: BTreeMap<MemberName, Member>,
    /// The current settings.
    pub settings: Settings,
    /// The latest settings revisions, oldest first. Empty until the settings are changed at run
    /// time.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub settings_log: Vec<SettingsRevision>,
    /// PostgreSQL's system identifier, once the cluster is bootstrapped.
    pub system_identifier: Option<u64>,
    /// The member that creates or supplies the initial data directory.
    pub initializer: Option<MemberName>,
    /// The state of the latest epoch.
    #[serde(rename = "reign")]
    pub latest_epoch: Option<EpochState>,
    /// The timeline ledger.
    pub ledger: Ledger,
    /// The live sync quorums: those under which commits may have been acknowledged that no later
    /// quorum is known to have flushed.
    #[serde(rename = "live_rules")]
    pub live_quorums: Vec<SyncQuorum>,
    /// The latest allocated sync quorum id.
    #[serde(rename = "last_rule")]
    pub last_quorum: SyncQuorumId,
    /// The failover candidate that is fetching WAL from a more advanced member before its grant.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fast_forward: Option<FastForward>,
    /// The lease length before the latest change, kept until every lease of that length has
    /// expired.
    pub previous_lease: Option<Duration>,
    /// Operator requests, by id.
    pub requests: BTreeMap<RequestId, Request>,
    /// Scheduled actions, soonest first. Each [`ScheduleSlot`] has at most one.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub schedules: Vec<Schedule>,
    /// The members in maintenance mode.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub maintenance: BTreeMap<MemberName, Maintenance>,
    /// Set while paused.
    pub pause: Option<Pause>,
    /// Set once the cluster is dissolved: the member that was its last primary.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_primary: Option<MemberName>,
    /// Recent events, oldest first.
    pub history: Vec<HistoryEntry>,
    /// What the history last said about each member. Read it with [`Self::presence_of`].
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub presence: BTreeMap<MemberName, Presence>,
    /// Snapshots, by id.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub snapshots: BTreeMap<SnapshotId, Snapshot>,
    /// Scheduled backup, verification and prune runs, oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub backup_runs: Vec<BackupRun>,
    /// The backup catalog, oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub catalogue: Vec<CataloguedBackup>,
    /// The synchronous replication bypasses last recorded in the history.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bypass: Option<SyncBypass>,
    /// The members that a failover is waiting for, as last recorded in the history. `None` if no
    /// failover is blocked.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub missing_told: Option<MissingMembers>,
    /// The snapshot this cluster was restored from.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub origin: Option<Origin>,
    /// The backup that this cluster was restored from.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backup_origin: Option<Box<BackupOrigin>>,
    /// The latest in-place restore of the cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restore: Option<Restore>,
    /// In a standby cluster, the member that streams from the remote primary. Kept until the next
    /// grant.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub standby_leader: Option<MemberName>,
    /// Which WAL belongs to the current generation. `None` means all WAL in the ledger.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "trunk")]
    pub lineage: Option<GenerationLineage>,
    /// Scrub requests and confirmed corruption.
    #[serde(default, skip_serializing_if = "IntegrityState::is_empty")]
    pub integrity: IntegrityState,
    /// The paired site, and changes of this site's role.
    #[serde(default, skip_serializing_if = "SiteState::is_empty")]
    pub site: SiteState,
    /// The latest recovery from a lost Raft majority.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub quorum_recovery: Option<QuorumRecovery>,
    /// The running drill and recent results.
    #[serde(default, skip_serializing_if = "Drills::is_empty")]
    pub drills: Drills,
    /// Credentials, certificate authorities, the audit log and webhook delivery positions.
    #[serde(default, skip_serializing_if = "SecurityState::is_empty")]
    pub security: SecurityState,
    /// Major upgrades.
    #[serde(default, skip_serializing_if = "Upgrades::is_empty")]
    pub upgrades: Upgrades,
    /// Set from `clusterctl stop` until `clusterctl start`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub shutdown: Option<Shutdown>,
    /// The WAL with which the stopped cluster ended, until a primary accepts clients again.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub final_wal: Option<FinalWal>,
}

impl ClusterState {
    /// The latest epoch, or 0 before the first grant.
    pub fn epoch(&self) -> Epoch {
        self.latest_epoch
            .as_ref()
            .map_or(Epoch::NONE, |epoch_state| epoch_state.epoch)
    }

    /// The latest epoch's state, if its lease can still be renewed.
    pub fn granted(&self) -> Option<&EpochState> {
        self.latest_epoch
            .as_ref()
            .filter(|epoch_state| epoch_state.phase == Phase::Granted)
    }

    /// Whether the initial data directory exists but no epoch has ever been granted.
    pub fn awaits_first_grant(&self) -> bool {
        self.system_identifier.is_some()
            && self.latest_epoch.is_none()
            && self.ledger.entries.is_empty()
    }

    /// The epoch whose primary standbys may follow: it is granted and promoted.
    pub fn followable(&self) -> Option<&EpochState> {
        self.granted()
            .filter(|epoch_state| epoch_state.fork.is_some())
    }

    /// The latest activated sync quorum. `None` while no primary accepts clients.
    pub fn activated_quorum(&self) -> Option<&SyncQuorum> {
        let epoch_state = self
            .granted()
            .filter(|epoch_state| epoch_state.is_activated)?;
        // Activation removes all older quorums, and proposals come after it in the list.
        let mut live = self.live_quorums.iter();
        live.find(|rule| rule.epoch == epoch_state.epoch)
    }

    /// The member with this Raft id.
    pub fn member_of(&self, node: NodeId) -> Option<(&MemberName, &Member)> {
        self.members.iter().find(|(_, member)| member.node == node)
    }

    /// Whether the caller `name`, with this node id if it stated one, is known to have been removed
    /// or replaced. An unknown name or a higher id may belong to a member that has just joined.
    pub fn has_removed(&self, name: &MemberName, node: Option<NodeId>) -> bool {
        match self.members.get(name) {
            Some(member) => node.is_some_and(|node| node < member.node),
            None => self.security.peers.removed.contains(name),
        }
    }

    /// Whether the retained history contains a grant after this log index.
    pub fn granted_since(&self, index: u64) -> bool {
        let mut newest = self.history.iter().rev();
        newest.any(|entry| entry.index > index && entry.what == EventKind::Granted)
    }

    /// The recorded presence of a member, unless it is that of a predecessor with the same name.
    pub fn presence_of(&self, name: &MemberName) -> Option<&Presence> {
        let node = self.members.get(name)?.node;
        self.presence.get(name).filter(|it| it.node == node)
    }

    /// The members that run PostgreSQL.
    pub fn databases(&self) -> impl Iterator<Item = (&MemberName, &Member)> {
        self.members
            .iter()
            .filter(|(_, member)| member.kind == MemberKind::Database)
    }

    /// The current settings revision, or 0 until the settings are changed at run time.
    pub fn settings_revision(&self) -> u64 {
        self.settings_log.last().map_or(0, |newest| newest.revision)
    }

    /// The kind of each member.
    pub fn kinds(&self) -> BTreeMap<MemberName, MemberKind> {
        let members = self.members.iter();
        members
            .map(|(name, member)| (name.clone(), member.kind))
            .collect()
    }

    /// A member's effective tags: the announced tags with run-time settings, replication
    /// restrictions and maintenance mode applied.
    pub fn effective_tags(&self, name: &MemberName, announced: &Tags) -> Tags {
        let tags = match self.settings.members.get(name) {
            Some(overrides) => overrides.effective_tags(announced),
            None => announced.clone(),
        };
        let tags = match delayed::apply_delay(&self.settings, name) {
            Some(delay) => delayed::effective_tags(tags, delay),
            None => archive_only::effective_tags(cascade::effective_tags(tags)),
        };
        if self.maintenance.contains_key(name) {
            Maintenance::effective_tags(&tags)
        } else {
            tags
        }
    }

    /// Whether `primary` has a zone, and another database member is outside it.
    pub fn has_other_zone(&self, primary: &MemberName) -> bool {
        self.settings.zones.contains_key(primary)
            && self
                .databases()
                .any(|(name, _)| !self.settings.shares_zone(primary, name))
    }

    /// The number of synchronous standbys with which no commit is lost, whichever minority of the
    /// members fails.
    pub fn sync_standbys_for_minority(&self) -> u32 {
        let voters = || {
            self.members
                .iter()
                .filter(|(_, it)| it.joining != Some(it.node))
        };
        let eligible = voters().filter(|(name, member)| {
            member.kind == MemberKind::Database
                && (self.sync_priority(name) > 0 || self.maintenance.contains_key(*name))
        });
        let count =
            (voters().count().saturating_sub(1) / 2).min(eligible.count().saturating_sub(1));
        u32::try_from(count)
            .unwrap_or(u32::MAX)
            .clamp(1, crate::features::settings::values::MAX_SYNC_STANDBYS)
    }

    /// Why the member's tags prevent its promotion, if they do.
    pub fn never_promoted(&self, name: &MemberName) -> Option<&'static str> {
        match self.tags_of(name).priority() {
            0 if self.maintenance.contains_key(name) => Some("is in maintenance"),
            0 if delayed::apply_delay(&self.settings, name).is_some() => Some(
                "is a delayed standby (remove the delay with `settings set --member NAME \
                 apply_delay=`)",
            ),
            0 => Some("is tagged nofailover"),
            _ => None,
        }
    }

    /// Whether this standby is behind on purpose: it is never promoted, and its replay waits by itself
    /// with WAL to spare. The delay may come from the settings or from its config file.
    pub fn waits_to_replay(&self, name: &MemberName, standby: &Standby) -> bool {
        standby.replay_is_held
            && !standby.replay_paused
            && !standby.is_out_of_wal
            && self.never_promoted(name).is_some()
    }

    /// Whether this standby gets its WAL as configured. After a restart or a change of upstream,
    /// PostgreSQL streams only once it has replayed its local WAL, which takes a whole apply delay.
    pub fn is_replicating(&self, name: &MemberName, standby: &Standby) -> bool {
        standby.is_streaming()
            || standby.is_archive_only
            || standby.follows.is_some() && self.waits_to_replay(name, standby)
    }

    /// The effective tags based on the member's last announcement, or the defaults for an unknown
    /// member.
    pub fn tags_of(&self, name: &MemberName) -> Tags {
        let member = self.members.get(name);
        member.map_or_else(Tags::default, |member| {
            self.effective_tags(name, &member.tags)
        })
    }

    /// A member's effective priority as a sync standby; 0 means never.
    pub fn sync_priority(&self, name: &MemberName) -> u32 {
        let member = self.members.get(name);
        member.map_or(0, |member| {
            self.effective_tags(name, &member.tags).sync_priority()
        })
    }

    /// Whether the member's server may be stopped: it is in no live sync quorum in which another
    /// standby could take its place.
    pub fn can_stop_standby(&self, name: &MemberName) -> bool {
        let needs_no_other = |rule: &SyncQuorum| rule.set.len() as u64 <= u64::from(rule.k);
        let mut rules = self.live_quorums.iter();
        rules.all(|rule| !rule.set.contains_key(name) || needs_no_other(rule))
    }

    /// The open switchover or failover request, if any.
    pub fn moving_request(&self) -> Option<&Request> {
        self.requests
            .values()
            .find(|request| request.is_open() && request.kind.moves_primary())
    }

    /// Whether the primary is about to hand over, so that our own sessions must not write WAL.
    pub fn is_draining(&self) -> bool {
        self.moving_request().is_some() || self.site.stops_primary()
    }

    /// The schedule in this slot, if any.
    pub fn scheduled(&self, slot: &ScheduleSlot) -> Option<&Schedule> {
        let mut all = self.schedules.iter();
        all.find(|schedule| schedule.work.slot() == *slot)
    }

    /// Open requests, oldest first.
    pub fn open_requests(&self) -> Vec<&Request> {
        let mut open: Vec<&Request> = self.requests.values().filter(|r| r.is_open()).collect();
        open.sort_by_key(|request| request.index);
        open
    }

    /// The next request that this member must execute.
    pub fn next_request_of(&self, name: &MemberName) -> Option<&Request> {
        let mut open = self.open_requests().into_iter();
        open.find(|request| request.kind.executor() == Some(name))
    }

    /// The longest lease that may be outstanding: the longer of the current and the previous
    /// length.
    pub fn longest_lease(&self) -> Duration {
        let current = self.settings.times().lease;
        self.previous_lease
            .map_or(current, |previous| previous.max(current))
    }
}
