//! When a silent primary is not replaced yet. Waiting is always safe, and a revocation ends its sessions.

use std::collections::BTreeSet;

use crate::base::durability::Mode;
use crate::base::sync_quorum::{self, SealedSet};
use crate::base::{EpochState, MemberName, PostgresStatus};
use crate::cluster::reason::Reason;
use crate::cluster::report::MemberReport;
use crate::cluster::verdict::Verdict;
use crate::cluster::view::ClusterView;
use crate::features::failover::candidates::candidate::assess;
use crate::features::failover::seals;
use crate::features::failover::successor::{self, Fault};

/// How many leases a primary gets that is known to be running, if it has a successor.
const EXTENDED_LEASES: u32 = 2;

/// Why the silence of the primary is no reason to revoke its epoch yet.
pub(super) fn reason_to_wait(view: &ClusterView, epoch_state: &EpochState) -> Option<&'static str> {
    let holder = &epoch_state.holder;
    let is_restarting = view
        .reports
        .get(holder)
        .is_some_and(|it| it.report.health.failover.is_restarting);
    if view.base_age > view.times.lost_after() {
        None
    } else if view.listening_for <= view.times.suspect_after() {
        Some("the Raft leader itself was out of contact")
    } else if epoch_state.is_activated && !can_fail_over(view, holder) {
        Some("no other member could take over")
    } else if view.base_age > view.times.lease * EXTENDED_LEASES {
        None
    } else if is_restarting || has_only_daemon_crashed(view, holder) {
        Some("its clusterd is restarting")
    } else {
        (!bridges(view, holder).is_empty()).then_some("another member is still in contact with it")
    }
}

/// Whether the primary's daemon has exited and will be started again, while its host and PostgreSQL run. A lost
/// host refuses no connection, and a standby notices at once that a server has exited.
fn has_only_daemon_crashed(view: &ClusterView, holder: &MemberName) -> bool {
    let streams_from_holder = |report: &MemberReport| match &report.postgres {
        PostgresStatus::Standby(standby) => {
            let follows = standby.follows.as_ref();
            standby.is_streaming() && follows.is_some_and(|it| it.member == *holder)
        }
        _ => false,
    };
    let last = view.reports.get(holder);
    let mut fresh = view.reports.keys().filter_map(|name| view.fresh(name));
    last.is_some_and(|it| it.report.health.failover.is_supervised)
        && fresh.any(|it| it.health.failover.refused_by.contains(holder))
        && view.fresh_databases().any(streams_from_holder)
}

/// Whether the members that this leader can reach have a candidate, and enough seals without the primary's.
fn can_fail_over(view: &ClusterView, holder: &MemberName) -> bool {
    let others = || {
        view.fresh_databases()
            .filter(|report| report.member != *holder)
    };
    let sealed: SealedSet = others()
        .filter_map(|it| Some((it.member.clone(), it.incarnation?)))
        .collect();
    let quorums = sync_quorum::with_joint_quorums(&view.state.live_quorums);
    (view.state.settings.mode == Mode::Async
        || quorums.iter().all(|it| it.is_blocked_by_standbys(&sealed)))
        && successor::is_better_off(view.state, others(), Fault::Silent)
}

/// The voters that `member` calls, if it does not call this leader.
fn bridges<'a>(view: &ClusterView<'a>, member: &MemberName) -> Vec<&'a MemberName> {
    let is_called = |name| {
        view.fresh(name)
            .is_some_and(|it| it.health.failover.callers.contains(member))
    };
    if view.fresh(member).is_some()
        || view
            .state
            .member_of(view.me)
            .is_some_and(|(me, _)| is_called(me))
    {
        return Vec::new();
    }
    let voters = view
        .voters
        .iter()
        .filter_map(|node| view.state.member_of(*node));
    voters
        .map(|(name, _)| name)
        .filter(|name| is_called(name))
        .collect()
}

/// Leader rule: in a partial partition, yields to a voter that is in contact with the primary, or with a
/// member whose seal the failover needs.
pub fn hand_over_leadership(view: &ClusterView) -> Verdict {
    let interval = view.times.election() * 2;
    if view.base_age.min(view.listening_for) <= view.times.suspect_after() / 2
        || view.elect_asked_age.is_some_and(|age| age < interval)
        || view.state.settings.standby_cluster.is_some()
    {
        return Verdict::Pass;
    }
    let needed = match view.state.granted() {
        Some(epoch_state) => BTreeSet::from([epoch_state.holder.clone()]),
        None if view.ended_age < view.times.lease || view.state.settings.mode == Mode::Async => {
            return Verdict::Pass;
        }
        None => seals::missing_seals(view.state, &assess(view).sealed),
    };
    let all: Vec<&MemberName> = needed
        .iter()
        .flat_map(|member| bridges(view, member))
        .collect();
    // They take turns, because a member refuses if it has started an election recently.
    let turn = (view.leading_for.as_millis() / interval.as_millis()) as usize;
    all.get(turn % all.len().max(1))
        .map_or(Verdict::Pass, |&to| {
            Verdict::Elect(to.clone(), Reason::LeaderPartitioned(to.clone()))
        })
}
