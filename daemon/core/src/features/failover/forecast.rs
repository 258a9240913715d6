//! Predicts a failover by running the real rules on a view in which the primary is unreachable.

use std::fmt;

use super::candidates::candidate::assess;
use super::fault_tolerance::{is_named, reachable_standbys, spare_seals};
use super::state::flush_marks::FlushMarks;
use crate::base::durability::Mode;
use crate::base::sync_quorum::with_joint_quorums;
use crate::base::{Cause, Epoch, MemberName, Phase, PostgresStatus, SealReport};
use crate::cluster::reason::Reason;
use crate::cluster::report::{MemberReport, ReceivedReport};
use crate::cluster::state::ClusterState;
use crate::cluster::view::ClusterView;

/// A condition that prevents automatic failover regardless of the candidates.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Obstacle {
    /// The remaining voters would not be a majority.
    NoQuorum {
        /// Reachable voters other than the primary.
        left: usize,
        /// All voters.
        total: usize,
    },
    /// An operator has paused the cluster.
    Paused,
    /// Acknowledged commits may exist only on the primary.
    NoSynchronousStandby,
    /// Acknowledged commits may exist only on these members, which cannot report their end of WAL.
    CannotSeal(Vec<MemberName>),
}

impl Obstacle {
    /// Stable code.
    pub fn code(&self) -> &'static str {
        match self {
            Obstacle::NoQuorum { .. } => "no-quorum",
            Obstacle::Paused => Reason::Paused.code(),
            Obstacle::NoSynchronousStandby | Obstacle::CannotSeal(_) => {
                Reason::MissingMembers(Vec::new()).code()
            }
        }
    }

    pub(crate) fn remedy(&self) -> &'static str {
        match self {
            Obstacle::NoQuorum { .. } => "start the unreachable voters, or add a voter",
            Obstacle::Paused => "run `clusterctl resume` to re-enable automatic failover",
            Obstacle::NoSynchronousStandby => "see the synchronous-standbys check",
            Obstacle::CannotSeal(_) => {
                "start clusterd on these members, or wait for the leader to choose other \
                 synchronous standbys"
            }
        }
    }
}

impl fmt::Display for Obstacle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Obstacle::NoQuorum { left, total } => write!(
                f,
                "{left} of {total} voters would remain, and a quorum needs {}",
                total / 2 + 1
            ),
            Obstacle::Paused => f.write_str("the cluster is paused"),
            Obstacle::NoSynchronousStandby => {
                f.write_str("no standby is known to have every acknowledged commit")
            }
            Obstacle::CannotSeal(names) => {
                let names: Vec<&str> = names.iter().map(MemberName::as_str).collect();
                write!(
                    f,
                    "{} may hold acknowledged commits and cannot report the end of WAL",
                    names.join(", ")
                )
            }
        }
    }
}

/// Returns what would prevent an automatic failover now. Takes precedence over [`explain`], which
/// assumes that a Raft leader exists. Does not apply to a switchover, in which the primary still
/// votes and reports its end of WAL.
pub fn obstacle(view: &ClusterView) -> Option<Obstacle> {
    let state = view.state;
    let primary = state.granted().map(|epoch_state| &epoch_state.holder);
    let voters = view.voters.iter().filter_map(|node| state.member_of(*node));
    let left = voters.filter(|(name, _)| Some(*name) != primary && view.fresh(name).is_some());
    let (left, total) = (left.count(), view.voters.len());
    if total > 0 && left <= total / 2 {
        return Some(Obstacle::NoQuorum { left, total });
    }
    if state.pause.is_some() {
        return Some(Obstacle::Paused);
    }
    if state.settings.mode == Mode::Async {
        return None;
    }
    let Some(primary) = primary else {
        let missing = super::fault_tolerance::blocked(view)?.missing.into_iter();
        return Some(Obstacle::CannotSeal(
            missing.map(|(name, _)| name).collect(),
        ));
    };
    let reachable = reachable_standbys(view, primary);
    let quorums = with_joint_quorums(&state.live_quorums);
    let quorum = quorums
        .iter()
        .find(|quorum| spare_seals(quorum, &reachable) < 0)?;
    if quorum.k == 0 {
        return Some(Obstacle::NoSynchronousStandby);
    }
    let can_seal = |name: &MemberName| {
        reachable
            .iter()
            .any(|report| report.member == *name && is_named(quorum, report))
    };
    let missing = quorum.set.keys().filter(|name| !can_seal(name));
    Some(Obstacle::CannotSeal(missing.cloned().collect()))
}

/// Whether a standby could be promoted if the primary's host were lost now.
pub(crate) fn has_candidate(view: &ClusterView) -> bool {
    let assessment = match view.state.current_standby_leader() {
        Some(_) => assess(view),
        None => after_loss(view, assess),
    };
    !assessment.candidates.is_empty()
}

/// Runs `decide` on the view that the leader would have after the loss of the primary's host.
pub(crate) fn after_loss<T>(view: &ClusterView, decide: impl FnOnce(&ClusterView) -> T) -> T {
    let mut state: ClusterState = view.state.clone();
    let primary = state
        .latest_epoch
        .as_ref()
        .map(|epoch_state| epoch_state.holder.clone());
    if let Some(epoch_state) = &mut state.latest_epoch {
        epoch_state.phase = Phase::Revoked;
        epoch_state.ended_because = Some(Cause::PrimarySilent);
    }
    let target = state.epoch().next();
    let reports = view
        .reports
        .iter()
        .map(|(name, seen)| {
            if Some(name) == primary.as_ref() {
                return (name.clone(), as_lost(&seen.report));
            }
            let seal = predicted_seal(&seen.report, target).or_else(|| seen.report.seal.clone());
            let report = MemberReport {
                seal,
                ..(*seen.report).clone()
            };
            (name.clone(), ReceivedReport::new(report, seen.age))
        })
        .collect();
    decide(&ClusterView {
        state: &state,
        reports: &reports,
        lease_waited_out: true,
        ended_age: std::time::Duration::from_secs(3600),
        ..view.clone()
    })
}

/// The seal a running standby would report.
fn predicted_seal(report: &MemberReport, target: Epoch) -> Option<SealReport> {
    let PostgresStatus::Standby(standby) = &report.postgres else {
        return None;
    };
    Some(SealReport {
        member: report.member.clone(),
        incarnation: report.incarnation?,
        target,
        timeline: standby.timeline,
        end: standby.end_of_wal(),
        is_running: true,
    })
}

/// The report of a lost primary. Candidates are still compared with its host and slots. Its WAL
/// position is left out, because the standbys' reports are from other moments.
fn as_lost(report: &MemberReport) -> ReceivedReport {
    let mut report = report.clone();
    report.postgres = PostgresStatus::Stopping;
    report.seal = None;
    report.health.flush_marks = FlushMarks::default();
    ReceivedReport::new(report, std::time::Duration::from_secs(3600))
}
