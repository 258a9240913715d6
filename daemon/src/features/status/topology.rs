//! Derives the role, state and lag of each member from the local status.
//!
//! HTTP, gRPC and the metrics all use these functions, so they cannot disagree.

use std::time::Duration;

use cluster_core::base::address::Address;
use cluster_core::base::lease::BootTime;
use cluster_core::features::failover::member::logins;
use cluster_core::features::membership::reachability::is_reachable;
use cluster_core::features::settings::pending::PendingRestart;
use cluster_core::features::status::server_state::ServerState;
use cluster_core::{
    ClusterState, Incarnation, Lsn, Member, MemberKind, MemberName, MemberReport, PostgresStatus,
    TimelineId,
};

use crate::reconcile::local_status::LocalStatus;

/// The Raft leader answers a member's reports several times a second.
const MAX_VIEW_AGE: Duration = Duration::from_secs(1);

/// A member's current role.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// Holds the latest epoch and has been promoted in it.
    Primary,
    /// An asynchronous standby.
    Standby,
    /// A standby that every commit waits for.
    SyncStandby,
    /// A standby that takes part in quorum commit.
    QuorumStandby,
    /// In a standby cluster, the member that streams from the upstream primary and feeds the other
    /// members.
    StandbyLeader,
    /// Votes in Raft but runs no PostgreSQL.
    Witness,
}

/// This member's view of one cluster member.
#[derive(Clone, Debug)]
pub struct MemberFacts<'a> {
    /// The member's name.
    pub name: &'a MemberName,
    /// The member's entry in the cluster state.
    pub member: &'a Member,
    /// The latest report, regardless of its age.
    pub report: Option<&'a MemberReport>,
    /// The age of `report`.
    pub age: Option<Duration>,
    /// Whether `report` is recent enough for the member to count as reachable.
    pub is_fresh: bool,
    /// The member's role.
    pub role: Role,
    /// The state of its server, which is unknown without a fresh report.
    pub state: ServerState,
    /// The current timeline.
    pub timeline: Option<TimelineId>,
    /// The end of WAL on a standby, or the flush LSN on the primary.
    pub receive: Option<Lsn>,
    /// The replay LSN of a standby.
    pub replay: Option<Lsn>,
    /// The last known flush LSN of the primary, from which lag is computed.
    primary_flush: Option<Lsn>,
}

impl MemberFacts<'_> {
    /// Returns the parameters that require a restart; empty without a fresh report.
    pub fn pending(&self) -> &[PendingRestart] {
        self.report
            .filter(|_| self.is_fresh)
            .map_or(&[], MemberReport::pending_restart)
    }

    /// Returns the receive lag in bytes.
    pub fn receive_lag(&self) -> Option<u64> {
        self.lag(self.receive)
    }

    /// Returns the replay lag in bytes.
    pub fn replay_lag(&self) -> Option<u64> {
        self.lag(self.replay)
    }

    fn lag(&self, at: Option<Lsn>) -> Option<u64> {
        match self.role {
            Role::Primary | Role::Witness => None,
            Role::Standby | Role::SyncStandby | Role::QuorumStandby | Role::StandbyLeader => {
                Some(at?.bytes_behind(self.primary_flush?))
            }
        }
    }
}

/// Returns all members, sorted by name.
pub fn members(local_status: &LocalStatus, now: BootTime) -> Vec<MemberFacts<'_>> {
    let primary_flush = primary_flush(local_status);
    local_status
        .state
        .members
        .iter()
        .map(|(name, member)| {
            let (report, age) = report_of(local_status, name, now);
            let is_fresh = report.zip(age).is_some_and(|(report, age)| {
                is_reachable(&local_status.state, local_status.times.lease, report, age)
            });
            let role = role(&local_status.state, name, member, report);
            let (timeline, receive, replay) = positions(report);
            let primary_flush = match role {
                Role::StandbyLeader => {
                    remote_flush(&local_status.state, report.filter(|_| is_fresh), receive)
                }
                _ => primary_flush,
            };
            let state = match report {
                Some(report) if is_fresh => member_state(report, role),
                Some(_) | None => ServerState::Unknown,
            };
            MemberFacts {
                name,
                member,
                report,
                age,
                is_fresh,
                role,
                state,
                timeline,
                receive,
                replay,
                primary_flush,
            }
        })
        .collect()
}

/// Returns the remote primary's flush LSN, if the standby leader's probe knows the lag. Its WAL
/// receiver cannot tell: a stalled link looks like an idle primary.
fn remote_flush(
    state: &ClusterState,
    report: Option<&MemberReport>,
    received: Option<Lsn>,
) -> Option<Lsn> {
    let source = state.settings.standby_cluster.as_ref()?;
    let probe = report?.health.sites.remote.as_ref()?;
    let lag = probe.lag.filter(|_| probe.target == source.to_string())?;
    Some(Lsn(received?.0.saturating_add(lag.bytes)))
}

/// Returns a member's latest report and its age. This member's own report always has age zero.
fn report_of<'a>(
    local_status: &'a LocalStatus,
    name: &MemberName,
    now: BootTime,
) -> (Option<&'a MemberReport>, Option<Duration>) {
    if *name == local_status.me {
        return (Some(&local_status.own), Some(Duration::ZERO));
    }
    let since_merge = now.since(local_status.merged_at);
    match local_status.reports.get(name) {
        Some(seen) => (Some(&*seen.report), Some(seen.age + since_merge)),
        None => (None, None),
    }
}

fn role(
    state: &ClusterState,
    name: &MemberName,
    member: &Member,
    report: Option<&MemberReport>,
) -> Role {
    if member.kind == MemberKind::Witness {
        return Role::Witness;
    }
    if state
        .followable()
        .is_some_and(|epoch_state| epoch_state.holder == *name)
    {
        return Role::Primary;
    }
    if state.current_standby_leader() == Some(name) {
        return Role::StandbyLeader;
    }
    let incarnation = report
        .and_then(|report| report.incarnation)
        .or(member.incarnation);
    sync_role(state, name, incarnation)
}

/// Returns a standby's role in the activated synchronous quorum. A quorum that is only proposed
/// guarantees nothing yet.
pub fn sync_role(
    state: &ClusterState,
    name: &MemberName,
    incarnation: Option<Incarnation>,
) -> Role {
    let Some(quorum) = state.activated_quorum().filter(|quorum| quorum.k > 0) else {
        return Role::Standby;
    };
    match (quorum.set.get(name), incarnation) {
        (Some(listed), Some(incarnation)) if *listed == incarnation => {
            if u64::from(quorum.k) >= quorum.set.len() as u64 {
                Role::SyncStandby
            } else {
                Role::QuorumStandby
            }
        }
        (Some(_) | None, Some(_) | None) => Role::Standby,
    }
}

fn positions(report: Option<&MemberReport>) -> (Option<TimelineId>, Option<Lsn>, Option<Lsn>) {
    match report.map(|report| &report.postgres) {
        Some(PostgresStatus::Primary(primary)) => {
            (Some(primary.timeline), Some(primary.flushed), None)
        }
        Some(PostgresStatus::Standby(standby)) => (
            Some(standby.timeline),
            Some(standby.end_of_wal()),
            Some(standby.replayed),
        ),
        Some(PostgresStatus::Stopped(stopped)) => (Some(stopped.checkpoint_timeline), None, None),
        Some(_) | None => (None, None, None),
    }
}

/// Returns the last known flush LSN of the primary, from its own report or from the standbys' WAL
/// receivers.
pub fn primary_flush(local_status: &LocalStatus) -> Option<Lsn> {
    let others = local_status
        .reports
        .iter()
        .filter(|(name, _)| **name != local_status.me)
        .map(|(_, seen)| &seen.report.postgres);
    others
        .chain([&local_status.own.postgres])
        .filter_map(upstream_position)
        .max()
}

fn upstream_position(postgres: &PostgresStatus) -> Option<Lsn> {
    match postgres {
        PostgresStatus::Primary(primary) => Some(primary.flushed),
        PostgresStatus::Standby(standby) => standby
            .receiver
            .as_ref()
            .map(|receiver| receiver.latest_end),
        _ => None,
    }
}

fn member_state(report: &MemberReport, role: Role) -> ServerState {
    match role {
        Role::Witness => ServerState::Witness,
        Role::Primary => ServerState::of(report),
        Role::Standby | Role::SyncStandby | Role::QuorumStandby | Role::StandbyLeader => {
            ServerState::of_replication(report).unwrap_or_else(|| ServerState::of(report))
        }
    }
}

/// Returns the member that accepts writes: its epoch is granted and activated, and a fresh report
/// shows it as a primary that lets clients in.
pub fn writable_primary<'a, 'b>(
    local_status: &LocalStatus,
    members: &'b [MemberFacts<'a>],
) -> Option<&'b MemberFacts<'a>> {
    let epoch_state = local_status
        .state
        .granted()
        .filter(|epoch_state| epoch_state.is_activated)?;
    members.iter().find(|facts| {
        *facts.name == epoch_state.holder
            && facts.is_fresh
            && facts.report.is_some_and(|it| {
                matches!(it.postgres, PostgresStatus::Primary(_))
                    && logins::failure(&it.postgres, &it.health).is_none()
            })
    })
}

/// Counts of the Raft voters.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Voters {
    /// Voters with a fresh report.
    pub up: usize,
    /// All voters.
    pub total: usize,
    /// Voters without a fresh report, excluding this member.
    pub others_down: usize,
}

/// Counts the voters.
pub fn voters(local_status: &LocalStatus, members: &[MemberFacts<'_>]) -> Voters {
    let total = local_status.raft.voters.len();
    let is_up = |node| {
        members
            .iter()
            .any(|facts| facts.member.node == node && facts.is_fresh)
    };
    let up = local_status
        .raft
        .voters
        .iter()
        .filter(|node| is_up(**node))
        .count();
    let others_down = local_status
        .raft
        .voters
        .iter()
        .filter(|node| local_status.raft.me != Some(**node) && !is_up(**node))
        .count();
    Voters {
        up,
        total,
        others_down,
    }
}

/// Whether this member has a quorum and has applied everything that the Raft leader had a moment ago.
pub fn is_current(local_status: &LocalStatus, now: BootTime) -> bool {
    let voters = voters(local_status, &members(local_status, now));
    let has_applied = |index: u64| local_status.applied_index >= index;
    voters.up > voters.total / 2
        && now.since(local_status.merged_at) <= MAX_VIEW_AGE
        && local_status.leader_index.is_some_and(has_applied)
}

impl Voters {
    /// Describes how many more voter failures the cluster tolerates.
    pub fn tolerance(&self) -> String {
        let majority = self.total / 2 + 1;
        if self.total == 0 {
            return "the cluster has not formed yet".to_owned();
        }
        if self.up < majority {
            let missing = majority - self.up;
            return format!(
                "no quorum: {missing} more of the {} voters must be reachable",
                self.total
            );
        }
        match self.up - majority {
            0 if self.total == 1 => "there is only one voter; writes stop if it fails".to_owned(),
            0 => "writes stop if one more voter fails".to_owned(),
            1 => "tolerates the failure of one more voter".to_owned(),
            spare => format!("tolerates the failure of {spare} more voters"),
        }
    }

    /// Whether this member's daemon can restart without risking the Raft quorum, and the reason.
    pub fn may_restart(&self) -> (bool, String) {
        if self.others_down > 0 {
            let reason = format!(
                "{} of {} voters already down; stopping this one too could stop writes",
                self.others_down, self.total
            );
            return (false, reason);
        }
        let reason = match self.total {
            0 => "the cluster has not formed yet",
            1 => "this is the only voter; the cluster state cannot change until it is back",
            _ => "all other voters are up",
        };
        (true, reason.to_owned())
    }
}

/// Splits `host:port`, removing the brackets of an IPv6 address.
pub fn host_and_port(address: &str) -> Option<(String, u16)> {
    let address: Address = address.parse().ok()?;
    Some((address.host().to_owned(), address.port()))
}
