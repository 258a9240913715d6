//! Views of the cluster status, from `GetStatus`.

use cluster_proto::v1;
use serde::Serialize;

use super::backups::{AuditView, ObjectiveView, ScheduledJobView};
use super::checks::CheckView;
use super::members::{MaintenanceView, MemberView};
use super::requests::{RequestView, ScheduleView};
use super::site::SiteView;
use super::summary::SummaryView;
use super::{lsn, non_empty};

/// The cluster status.
#[derive(Clone, Debug, Serialize)]
#[allow(missing_docs)] // The fields are documented in the proto file.
pub struct StatusView {
    pub cluster: String,
    pub cluster_id: String,
    pub generation: u64,
    pub system_identifier: Option<u64>,
    pub answered_by: String,
    pub epoch: u64,
    pub reign: Option<EpochView>,
    pub primary: Option<String>,
    pub lease_left_ms: Option<u64>,
    pub lease_ms: u64,
    pub fence_in_ms: Option<u64>,
    pub preset: String,
    pub mode: String,
    pub maximum_lag_on_failover_bytes: u64,
    pub term: u64,
    pub raft_leader: Option<String>,
    pub voters_up: u32,
    pub voters_total: u32,
    pub failure_tolerance: String,
    pub pause: Option<PauseView>,
    pub schedules: Vec<ScheduleView>,
    pub maintenance: Vec<MaintenanceView>,
    pub members: Vec<MemberView>,
    pub rules: Vec<SyncQuorumView>,
    pub candidates: Vec<CandidateView>,
    pub verdicts: Vec<VerdictView>,
    pub requests: Vec<RequestView>,
    pub not_granted: Vec<String>,
    pub applied_index: u64,
    pub initializer: Option<String>,
    pub last_failover_ms: Option<u64>,
    pub confirming: SyncReplicationView,
    pub blocked: Option<BlockedView>,
    pub backups: Option<ScheduledJobView>,
    pub verifications: Option<ScheduledJobView>,
    pub prunings: Option<ScheduledJobView>,
    pub objectives: Vec<ObjectiveView>,
    pub audit: Option<AuditView>,
    pub joiners: Vec<JoinerView>,
    pub standby_cluster: Option<String>,
    pub checks: Vec<CheckView>,
    /// Whether the responding member lacks a quorum.
    pub is_stale: bool,
    /// `None` from a member of release 0.1.0.
    pub summary: Option<SummaryView>,
    /// `None` from a member that does not support sites.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub site: Option<SiteView>,
}

impl From<&v1::Status> for StatusView {
    fn from(status: &v1::Status) -> Self {
        let epoch = status.reign.as_ref();
        Self {
            cluster: status.cluster.clone(),
            cluster_id: status.cluster_id.clone(),
            generation: status.generation,
            system_identifier: (status.system_identifier != 0).then_some(status.system_identifier),
            answered_by: status.answered_by.clone(),
            epoch: status.epoch,
            reign: epoch.map(EpochView::from),
            primary: non_empty(&status.primary),
            lease_left_ms: status.lease_left_ms,
            lease_ms: status.lease_ms,
            fence_in_ms: status.fence_in_ms,
            preset: status.preset.clone(),
            mode: status.mode.clone(),
            maximum_lag_on_failover_bytes: status.maximum_lag_on_failover_bytes,
            term: status.term,
            raft_leader: non_empty(&status.raft_leader),
            voters_up: status.voters_up,
            voters_total: status.voters_total,
            failure_tolerance: status.failure_tolerance.clone(),
            schedules: status.schedules.iter().map(ScheduleView::from).collect(),
            maintenance: status
                .maintenance
                .iter()
                .map(MaintenanceView::from)
                .collect(),
            pause: status.pause.as_ref().map(|pause| PauseView {
                by: pause.by.clone(),
                at: crate::units::format_timestamp(pause.at_unix_ms),
            }),
            members: status
                .members
                .iter()
                .map(|member| MemberView::new(member, epoch))
                .collect(),
            rules: status.rules.iter().map(SyncQuorumView::from).collect(),
            candidates: status.candidates.iter().map(CandidateView::from).collect(),
            verdicts: status.verdicts.iter().map(VerdictView::from).collect(),
            requests: status.requests.iter().map(RequestView::from).collect(),
            not_granted: status.not_granted.clone(),
            applied_index: status.applied_index,
            initializer: non_empty(&status.initializer),
            last_failover_ms: status.last_failover_ms,
            confirming: status
                .confirming
                .as_ref()
                .map(SyncReplicationView::from)
                .unwrap_or_default(),
            blocked: status.blocked.as_ref().map(BlockedView::from),
            backups: status.backups.as_ref().map(ScheduledJobView::from),
            verifications: status.verifications.as_ref().map(ScheduledJobView::from),
            prunings: status.prunings.as_ref().map(ScheduledJobView::from),
            objectives: status.objectives.iter().map(ObjectiveView::from).collect(),
            audit: status.audit.as_ref().map(AuditView::from),
            standby_cluster: status.standby_cluster.clone(),
            checks: status.checks.iter().map(CheckView::from).collect(),
            is_stale: crate::client::quorum::is_stale(status),
            summary: status.summary.as_ref().map(SummaryView::from),
            site: status.site.as_ref().map(SiteView::from),
            joiners: status.joiners.iter().map(JoinerView::from).collect(),
        }
    }
}

/// A host that is waiting to join.
#[derive(Clone, Debug, Serialize)]
#[allow(missing_docs)] // The fields are documented in the proto file.
pub struct JoinerView {
    pub name: String,
    pub peer: String,
    pub is_witness: bool,
    pub is_member: bool,
}

impl From<&v1::Joiner> for JoinerView {
    fn from(joiner: &v1::Joiner) -> Self {
        Self {
            name: joiner.name.clone(),
            peer: joiner.peer.clone(),
            is_witness: joiner.is_witness,
            is_member: joiner.is_member,
        }
    }
}

impl StatusView {
    /// Returns the checks that failed.
    pub fn failed_checks(&self) -> impl Iterator<Item = &CheckView> {
        self.checks.iter().filter(|check| check.has_failed())
    }

    /// Returns the member with this name.
    pub fn member(&self, name: &str) -> Option<&MemberView> {
        self.members.iter().find(|member| member.name == name)
    }

    /// Returns the member of a standby cluster that streams from the upstream cluster.
    pub fn standby_leader(&self) -> Option<&MemberView> {
        self.members
            .iter()
            .find(|member| member.is_standby_leader())
    }
}

/// The current state of synchronous replication.
#[derive(Clone, Debug, Default, Serialize)]
#[allow(missing_docs)]
pub struct SyncReplicationView {
    pub wanted_k: u32,
    pub in_force: Option<SyncQuorumView>,
    pub is_proven: bool,
    pub proposed: Option<u64>,
    pub members: Vec<String>,
    pub is_settling: bool,
    pub writes_wait: bool,
    pub survivable_standbys: Option<u32>,
    pub survivable_with_primary: Option<u32>,
    pub survivable_standbys_text: String,
    pub survivable_with_primary_text: String,
}

impl From<&v1::Confirming> for SyncReplicationView {
    fn from(message: &v1::Confirming) -> Self {
        Self {
            wanted_k: message.wanted_k,
            in_force: message.in_force.as_ref().map(SyncQuorumView::from),
            is_proven: message.is_proven,
            proposed: message.proposed,
            members: message.members.clone(),
            is_settling: message.is_settling,
            writes_wait: message.writes_wait,
            survivable_standbys: message.survivable_standbys,
            survivable_with_primary: message.survivable_with_primary,
            survivable_standbys_text: message.survivable_standbys_text.clone(),
            survivable_with_primary_text: message.survivable_with_primary_text.clone(),
        }
    }
}

/// The reason why a failover is blocked.
#[derive(Clone, Debug, Serialize)]
#[allow(missing_docs)]
pub struct BlockedView {
    pub missing: Vec<MissingView>,
    pub at_risk: String,
    pub to: Option<String>,
    pub command: Option<String>,
}

impl From<&v1::Blocked> for BlockedView {
    fn from(message: &v1::Blocked) -> Self {
        let missing = message.missing.iter().map(|entry| MissingView {
            member: entry.member.clone(),
            silent_ms: entry.silent_ms,
        });
        Self {
            missing: missing.collect(),
            at_risk: message.at_risk.clone(),
            to: non_empty(&message.to),
            command: non_empty(&message.command),
        }
    }
}

#[derive(Clone, Debug, Serialize)]
#[allow(missing_docs)]
pub struct MissingView {
    pub member: String,
    pub silent_ms: Option<u64>,
}

#[derive(Clone, Debug, Serialize)]
#[allow(missing_docs)]
pub struct PauseView {
    pub by: String,
    pub at: String,
}

#[derive(Clone, Debug, Serialize)]
#[allow(missing_docs)]
pub struct EpochView {
    pub epoch: u64,
    pub holder: String,
    pub phase: String,
    pub timeline: u32,
    pub start_lsn: String,
    pub fork_lsn: Option<String>,
    pub is_activated: bool,
    pub reason: String,
    pub ended_because: Option<String>,
}

impl From<&v1::Reign> for EpochView {
    fn from(epoch: &v1::Reign) -> Self {
        Self {
            epoch: epoch.epoch,
            holder: epoch.holder.clone(),
            phase: epoch.phase.clone(),
            timeline: epoch.timeline,
            start_lsn: lsn(epoch.start_lsn),
            fork_lsn: epoch.fork_lsn.map(lsn),
            is_activated: epoch.is_activated,
            reason: epoch.reason.clone(),
            ended_because: epoch.ended_because.clone(),
        }
    }
}

#[derive(Clone, Debug, Serialize)]
#[allow(missing_docs)]
pub struct SyncQuorumView {
    pub id: u64,
    pub epoch: u64,
    pub k: u32,
    pub members: Vec<String>,
}

impl From<&v1::Rule> for SyncQuorumView {
    fn from(quorum: &v1::Rule) -> Self {
        Self {
            id: quorum.id,
            epoch: quorum.epoch,
            k: quorum.k,
            members: quorum.members.clone(),
        }
    }
}

#[derive(Clone, Debug, Serialize)]
#[allow(missing_docs)]
pub struct CandidateView {
    pub member: String,
    pub is_eligible: bool,
    pub reasons: Vec<String>,
}

impl From<&v1::Candidate> for CandidateView {
    fn from(candidate: &v1::Candidate) -> Self {
        Self {
            member: candidate.member.clone(),
            is_eligible: candidate.is_eligible,
            reasons: candidate.reasons.clone(),
        }
    }
}

#[derive(Clone, Debug, Serialize)]
#[allow(missing_docs)]
pub struct VerdictView {
    pub rule: String,
    pub code: String,
    pub text: String,
    pub age_ms: u64,
}

impl From<&v1::VerdictLine> for VerdictView {
    fn from(line: &v1::VerdictLine) -> Self {
        Self {
            rule: line.rule.clone(),
            code: line.code.clone(),
            text: line.text.clone(),
            age_ms: line.age_ms,
        }
    }
}
