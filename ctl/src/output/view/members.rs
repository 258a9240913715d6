//! Views of a member, from `GetStatus`.

use std::collections::BTreeMap;

use cluster_proto::v1;
use serde::Serialize;

use super::{lsn, non_empty};

#[derive(Clone, Debug, Serialize)]
#[allow(missing_docs)]
pub struct MemberView {
    pub name: String,
    pub node_id: u64,
    pub role: String,
    pub state: String,
    pub peer: String,
    pub http: String,
    pub postgres: String,
    pub timeline: Option<u32>,
    pub epoch: Option<u64>,
    pub receive_lsn: Option<String>,
    pub replay_lsn: Option<String>,
    pub receive_lag_bytes: Option<u64>,
    pub replay_lag_bytes: Option<u64>,
    pub replay_delay_ms: Option<u64>,
    pub tags: BTreeMap<String, String>,
    pub pending_restart: bool,
    pub pending_restart_reason: Vec<PendingRestartView>,
    pub parameters_refused: Option<String>,
    pub busy: Option<BusyView>,
    pub probes: Vec<ProbeView>,
    pub report_age_ms: Option<u64>,
    pub version: String,
    pub server_version: Option<u32>,
    pub incarnation: String,
    pub is_raft_leader: bool,
    pub is_voter: bool,
    pub is_joining: bool,
    pub not_promotable: Vec<String>,
    pub verdict: String,
    pub free_bytes: Option<u64>,
    pub confirms: bool,
    pub why_not_confirming: Option<String>,
    pub receive_delay_ms: Option<u64>,
    pub commit_overrides: Vec<String>,
    pub cancelled_waits: u64,
    pub strangers_ended: u64,
    pub archive: Option<ArchiveView>,
    pub slots: Vec<SlotView>,
}

impl MemberView {
    /// Formats the changes that need a restart: `shared_buffers 128MB -> 1GB, …`.
    pub fn pending_text(&self) -> String {
        let changes: Vec<String> = self
            .pending_restart_reason
            .iter()
            .map(|pending| format!("{} {} -> {}", pending.name, pending.from, pending.to))
            .collect();
        changes.join(", ")
    }

    pub(super) fn new(member: &v1::MemberStatus, current_epoch: Option<&v1::Reign>) -> Self {
        let addresses = member.addresses.clone().unwrap_or_default();
        let own_epoch = current_epoch
            .filter(|current_epoch| {
                current_epoch.holder == member.name && member.role() == v1::Role::Primary
            })
            .map(|current_epoch| current_epoch.epoch);
        Self {
            name: member.name.clone(),
            node_id: member.node_id,
            role: role_name(member.role()).to_owned(),
            state: member.state.clone(),
            peer: addresses.peer,
            http: addresses.http,
            postgres: addresses.postgres,
            timeline: member.timeline,
            epoch: own_epoch.or(member.follows_epoch),
            receive_lsn: member.receive_lsn.map(lsn),
            replay_lsn: member.replay_lsn.map(lsn),
            receive_lag_bytes: member.receive_lag_bytes,
            replay_lag_bytes: member.replay_lag_bytes,
            replay_delay_ms: member.replay_delay_ms,
            tags: tags(member.tags.as_ref()),
            pending_restart: member.pending_restart,
            pending_restart_reason: member
                .pending
                .iter()
                .map(PendingRestartView::from)
                .collect(),
            parameters_refused: non_empty(&member.parameters_refused),
            busy: member.busy.as_ref().map(|busy| BusyView {
                with: busy.with.clone(),
                for_ms: busy.for_ms,
                done_bytes: busy.done_bytes,
                total_bytes: busy.total_bytes,
            }),
            probes: member.probes.iter().map(ProbeView::from).collect(),
            report_age_ms: member.report_age_ms,
            version: member.version.clone(),
            server_version: member.server_version,
            incarnation: member.incarnation.clone(),
            is_raft_leader: member.is_raft_leader,
            is_voter: member.is_voter,
            is_joining: member.is_joining,
            not_promotable: member.not_promotable.clone(),
            verdict: member.verdict.clone(),
            free_bytes: member.free_bytes,
            confirms: member.confirms,
            why_not_confirming: non_empty(&member.why_not_confirming),
            receive_delay_ms: member.receive_delay_ms,
            commit_overrides: member.commit_overrides.clone(),
            cancelled_waits: member.cancelled_waits,
            strangers_ended: member.strangers_ended,
            archive: member.archive.as_ref().map(|archive| ArchiveView {
                newest: archive.newest.clone(),
                recoverable_unix_ms: archive.recoverable_unix_ms,
                waiting: archive.waiting,
                failure: non_empty(&archive.failure),
                failing_since_unix_ms: archive.failing_since_unix_ms,
            }),
            slots: member.slots.iter().map(SlotView::from).collect(),
        }
    }

    /// Whether this member has no PostgreSQL.
    pub fn is_witness(&self) -> bool {
        self.role == role_name(v1::Role::Witness)
    }

    /// Whether this member streams from the upstream cluster on behalf of a standby cluster.
    pub fn is_standby_leader(&self) -> bool {
        self.role == role_name(v1::Role::StandbyLeader)
    }

    /// Whether this member is the primary.
    pub fn is_primary(&self) -> bool {
        self.role == role_name(v1::Role::Primary)
    }

    /// Tags on one line: `nofailover, zone=a`.
    pub fn tags_text(&self) -> String {
        let entries = self.tags.iter().map(|(name, value)| match value.as_str() {
            "true" => name.clone(),
            value => format!("{name}={value}"),
        });
        entries.collect::<Vec<_>>().join(", ")
    }
}

/// A replication slot of a member.
#[derive(Clone, Debug, Serialize)]
#[allow(missing_docs)]
pub struct SlotView {
    pub name: String,
    pub is_permanent: bool,
    pub is_active: bool,
    pub kept_bytes: u64,
    pub trouble: Option<String>,
}

impl From<&v1::ReplicationSlot> for SlotView {
    fn from(slot: &v1::ReplicationSlot) -> Self {
        Self {
            name: slot.name.clone(),
            is_permanent: slot.is_permanent,
            is_active: slot.is_active,
            kept_bytes: slot.kept_bytes,
            trouble: non_empty(&slot.trouble),
        }
    }
}

/// A member's maintenance window.
#[derive(Clone, Debug, Serialize)]
#[allow(missing_docs)]
pub struct MaintenanceView {
    pub member: String,
    pub since: String,
    pub until: String,
    pub until_unix_ms: u64,
    pub by: String,
}

impl From<&v1::Maintenance> for MaintenanceView {
    fn from(maintenance: &v1::Maintenance) -> Self {
        Self {
            member: maintenance.member.clone(),
            since: crate::units::format_timestamp(maintenance.since_unix_ms),
            until: crate::units::format_timestamp(maintenance.until_unix_ms),
            until_unix_ms: maintenance.until_unix_ms,
            by: maintenance.by.clone(),
        }
    }
}

/// A change that takes effect at the next start of a member's PostgreSQL.
#[derive(Clone, Debug, Serialize)]
#[allow(missing_docs)]
pub struct PendingRestartView {
    pub name: String,
    pub from: String,
    pub to: String,
    /// Whether the primary must record the lower value first, by restarting in place.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub held: bool,
}

impl From<&v1::PendingRestart> for PendingRestartView {
    fn from(pending: &v1::PendingRestart) -> Self {
        Self {
            name: pending.name.clone(),
            from: pending.from.clone(),
            to: pending.to.clone(),
            held: pending.held,
        }
    }
}

#[derive(Clone, Debug, Serialize)]
#[allow(missing_docs)]
pub struct ArchiveView {
    pub newest: Option<String>,
    pub recoverable_unix_ms: Option<u64>,
    pub waiting: u64,
    pub failure: Option<String>,
    pub failing_since_unix_ms: Option<u64>,
}

#[derive(Clone, Debug, Serialize)]
#[allow(missing_docs)]
pub struct BusyView {
    pub with: String,
    pub for_ms: u64,
    pub done_bytes: Option<u64>,
    pub total_bytes: Option<u64>,
}

#[derive(Clone, Debug, Serialize)]
#[allow(missing_docs)]
pub struct ProbeView {
    pub what: String,
    pub last_ok_age_ms: u64,
    pub took_ms: u64,
    pub is_stuck: bool,
    pub has_failed: bool,
}

impl From<&v1::Probe> for ProbeView {
    fn from(probe: &v1::Probe) -> Self {
        Self {
            what: probe.what.clone(),
            last_ok_age_ms: probe.last_ok_age_ms,
            took_ms: probe.took_ms,
            is_stuck: probe.is_stuck,
            has_failed: probe.has_failed,
        }
    }
}

fn role_name(role: v1::Role) -> &'static str {
    match role {
        v1::Role::Unspecified => "",
        v1::Role::Primary => "Primary",
        v1::Role::Standby => "Standby",
        v1::Role::SyncStandby => "Sync Standby",
        v1::Role::QuorumStandby => "Quorum Standby",
        v1::Role::StandbyLeader => "Standby Leader",
        v1::Role::Witness => "Witness",
    }
}

/// Returns the tags that differ from their defaults.
fn tags(tags: Option<&v1::Tags>) -> BTreeMap<String, String> {
    let Some(tags) = tags else {
        return BTreeMap::new();
    };
    let flags = [
        ("nofailover", tags.nofailover),
        ("noloadbalance", tags.noloadbalance),
        ("clonefrom", tags.clonefrom),
        ("nosync", tags.nosync),
    ];
    let mut found: BTreeMap<String, String> = tags
        .custom
        .iter()
        .map(|(name, value)| (name.clone(), value.clone()))
        .collect();
    for (name, _) in flags.iter().filter(|(_, is_set)| *is_set) {
        found.insert((*name).to_owned(), "true".to_owned());
    }
    if let Some(priority) = tags.failover_priority.filter(|priority| *priority != 1) {
        found.insert("failover_priority".to_owned(), priority.to_string());
    }
    if let Some(priority) = tags.sync_priority.filter(|priority| *priority != 1) {
        found.insert("sync_priority".to_owned(), priority.to_string());
    }
    found
}
