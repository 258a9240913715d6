//! Which members can call this one, and when a Raft leader must yield because they cannot.
//!
//! Raft needs only the connections that the leader opens, but reports and lease renewals use those
//! that the others open. A leader behind a closed port would keep its quorum, take the primary for
//! lost, and never learn of a successor. Nothing here affects safety.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::base::lease::{BootTime, LeaseTimes};

/// Members report at least every 300 ms in preset `fast`, which is three renewal intervals there.
const MIN_CALL_TIMEOUT: Duration = Duration::from_millis(450);

/// How long a running member may go without calling its leader. The rest of the lease covers an
/// election and a renewal.
pub fn call_timeout(times: &LeaseTimes) -> Duration {
    (times.renew * 3).max(MIN_CALL_TIMEOUT)
}

/// How long a reply from another member is awaited. A renewal needs two round trips, which then still
/// fit into the default lease.
pub const ROUND_TRIP_LIMIT: Duration = Duration::from_millis(1200);

/// Whether `nodes` include a majority of every configuration.
pub fn is_quorum(nodes: &BTreeSet<u64>, configurations: &[BTreeSet<u64>]) -> bool {
    configurations
        .iter()
        .all(|voters| voters.intersection(nodes).count() * 2 > voters.len())
}

/// Who cannot call the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UnreachableFor {
    /// So many voters that the rest are no quorum.
    Majority,
    /// The holder of the lease.
    Primary,
}

/// The calls that this process has received, and those that were refused to it, by Raft node id.
#[derive(Clone, Debug, Default)]
pub struct Callers {
    called_at: BTreeMap<u64, BootTime>,
    refused_at: BTreeMap<u64, BootTime>,
    followers: BTreeMap<u64, Follower>,
}

/// A node that has acknowledged this leader.
#[derive(Clone, Copy, Debug)]
struct Follower {
    acknowledged_at: BootTime,
    /// How long it has been acknowledging since its last call.
    without_call: Duration,
    has_called: bool,
}

impl Callers {
    /// Records a call from `node`.
    pub fn called(&mut self, node: u64, now: BootTime) {
        self.called_at.insert(node, now);
        if let Some(follower) = self.followers.get_mut(&node) {
            (follower.without_call, follower.has_called) = (Duration::ZERO, true);
        }
    }

    /// Records that the host of `node` refused a connection.
    pub fn refused(&mut self, node: u64, now: BootTime) {
        self.refused_at.insert(node, now);
    }

    /// The nodes whose host has refused a connection after `since`.
    pub fn refusing_since(&self, since: BootTime) -> impl Iterator<Item = u64> {
        nodes_after(&self.refused_at, since)
    }

    /// Records that `node` answered a message of this leader.
    pub fn acknowledged(&mut self, node: u64, times: &LeaseTimes, now: BootTime) {
        let follower = self.followers.entry(node).or_insert(Follower {
            acknowledged_at: now,
            without_call: Duration::ZERO,
            has_called: false,
        });
        let called_at = self.called_at.get(&node).copied().unwrap_or_default();
        // A running follower answers every second heartbeat, and those are 1.5 intervals apart. In
        // a longer gap, it or this process was not running.
        let gap = now.since(follower.acknowledged_at.max(called_at));
        follower.without_call += gap.min(times.heartbeat * 3);
        follower.acknowledged_at = now;
    }

    /// Starts afresh, because this process is not acting as the leader.
    pub fn forget_followers(&mut self) {
        self.followers.clear();
    }

    /// Whether `own` and the nodes that have called after `since` are a quorum.
    pub fn include_quorum(
        &self,
        own: u64,
        configurations: &[BTreeSet<u64>],
        since: BootTime,
    ) -> bool {
        is_quorum(&self.since(since).chain([own]).collect(), configurations)
    }

    /// The nodes that have called after `since`.
    pub fn since(&self, since: BootTime) -> impl Iterator<Item = u64> {
        nodes_after(&self.called_at, since)
    }

    /// Why the leader `own` must yield, if it must. `timeout` is from [`call_timeout`].
    pub fn reason_to_yield(
        &self,
        own: u64,
        configurations: &[BTreeSet<u64>],
        holder: Option<u64>,
        timeout: Duration,
        now: BootTime,
    ) -> Option<UnreachableFor> {
        // One of two voters cannot be elected without calling the other.
        if configurations.iter().any(|voters| voters.len() < 3) {
            return None;
        }
        let since = now.before(timeout);
        let blocked = |node: u64| {
            let follower = self.followers.get(&node)?;
            (follower.without_call > timeout && follower.acknowledged_at > since)
                .then_some(follower)
        };
        let mut voters = configurations.iter().flatten();
        if voters.any(|voter| blocked(*voter).is_some())
            && !self.include_quorum(own, configurations, since)
        {
            return Some(UnreachableFor::Majority);
        }
        // If the primary cannot call the next leader either, the fault is its own. That leader has
        // had no call from it, so it stays and fails over.
        blocked(holder?)?
            .has_called
            .then_some(UnreachableFor::Primary)
    }
}

fn nodes_after(times: &BTreeMap<u64, BootTime>, since: BootTime) -> impl Iterator<Item = u64> {
    let recent = times.iter().filter(move |(_, at)| **at > since);
    recent.map(|(node, _)| *node)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::lease::Preset;

    /// Node 1 leads and node 2 is the primary. Each phase lasts a number of 100 ms steps, and lists
    /// the nodes that acknowledge and those that call. Returns the first reason to yield.
    fn run(voters: u64, phases: &[(u32, &[u64], &[u64])]) -> Option<UnreachableFor> {
        let (mut callers, mut now) = (Callers::default(), BootTime::default());
        let (times, voters) = (Preset::Lan.times(), [(1..=voters).collect()]);
        let mut steps = phases
            .iter()
            .flat_map(|phase| (0..phase.0).map(move |_| phase));
        steps.find_map(|(_, acknowledging, calling)| {
            now = now.after(Duration::from_millis(100));
            for node in *acknowledging {
                callers.acknowledged(*node, &times, now);
            }
            for node in *calling {
                callers.called(*node, now);
            }
            callers.reason_to_yield(1, &voters, Some(2), call_timeout(&times), now)
        })
    }

    const BOTH: &[u64] = &[2, 3];

    #[test]
    fn leader_yields_if_a_majority_cannot_call_it() {
        let majority = Some(UnreachableFor::Majority);
        assert_eq!(run(3, &[(9, BOTH, &[])]), majority);
        assert_eq!(run(3, &[(9, &[3], &[])]), majority);
        assert_eq!(run(5, &[(9, &[2, 3, 4, 5], &[2])]), majority);
        assert_eq!(run(5, &[(50, &[2, 3, 4, 5], BOTH)]), None);
        assert_eq!(run(2, &[(50, &[2], &[])]), None);
    }

    #[test]
    fn only_the_first_leader_yields_for_the_primary() {
        let (healthy, blocked) = ((5, BOTH, BOTH), (50, BOTH, &[3][..]));
        assert_eq!(run(3, &[healthy, blocked]), Some(UnreachableFor::Primary));
        assert_eq!(run(3, &[blocked]), None);
    }

    #[test]
    fn lost_or_restarted_primary_is_no_reason_to_yield() {
        let healthy = (5, BOTH, BOTH);
        assert_eq!(
            run(3, &[healthy, (50, &[3], &[3]), (3, BOTH, &[3]), healthy]),
            None
        );
    }

    #[test]
    fn lease_outlasts_yielding_an_election_and_a_renewal() {
        for times in [Preset::Fast, Preset::Lan, Preset::Wan].map(Preset::times) {
            let needed =
                call_timeout(&times) + times.heartbeat * 3 + times.election() + times.renew;
            assert!(needed < times.lease - times.stop_soft, "{times:?}");
        }
    }
}
