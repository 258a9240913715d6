//! A substitute for Raft pre-vote: a member may start an election only while a quorum of voters
//! responds.
//!
//! openraft has no pre-vote, so a partitioned member would keep raising its term and depose a
//! healthy leader when it returns. Elections are therefore disabled while a leader is in contact. A
//! member without one probes the voters before its election timeout ends, and enables elections
//! only if a quorum responds. The probe is a vote request for term 0, which every node rejects
//! without changing state.
//!
//! A quorum must also be calling this member, or it would become a leader that nobody can call.
//! Voters without a leader do so with their own probes, in every release.
//!
//! A process that resumes after being suspended finds all its timeouts expired. It waits one
//! election timeout first, to read what the leader sent in the meantime.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use cluster_core::base::lease::{BACKOFF_AFTER_TIMEOUTS, MAX_BACKOFF_TIMEOUTS};
use cluster_core::features::failover::callers::is_quorum;
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::Instant;

use super::node::Shared;
use crate::raft::transport::network::{PeerClient, TransportContext};
use crate::raft::types::PeerNode;

/// A follower's pre-vote state.
#[derive(Default)]
pub(crate) struct PreVote {
    round: Option<Round>,
    next_round: Option<Instant>,
    elections: Option<Elections>,
    last_tick: Option<Instant>,
    /// When the process resumed after being suspended.
    resumed: Option<Instant>,
    /// Since when a quorum has responded without a leader being elected.
    reached_since: Option<Instant>,
    /// The end of the current backoff period, and whether this member abstains during it.
    backoff: Option<(Instant, bool)>,
    /// Whether a quorum answered the latest probe; `None` before the first result.
    is_answered: Option<bool>,
    /// This member lets the others win until this time.
    abstains_until: Option<Instant>,
    /// A quorum has responded but not called for a lease.
    is_unreachable: bool,
    /// The term at the last tick.
    term: u64,
}

/// Whether elections are enabled, and why.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Elections {
    /// Disabled: a leader is in contact, or this member is the leader.
    HasLeader,
    /// Enabled: a quorum has responded since the last contact with a leader.
    Allowed,
    /// Disabled briefly, to let another member win.
    BackingOff,
    /// Disabled: no quorum responds.
    NoQuorum,
    /// Disabled: a quorum responds, but has a leader or cannot call this member.
    NotCalled,
}

/// A probe of all voters in progress.
struct Round {
    begun: Instant,
    task: JoinHandle<bool>,
}

impl PreVote {
    /// Runs one tick on a follower and returns how long it has been without a leader.
    /// `last_contact` is the last message from a leader, and `max_interval` the longest time
    /// between ticks.
    pub async fn tick(
        &mut self,
        shared: &Arc<Shared>,
        last_contact: Instant,
        max_interval: Duration,
        now: Instant,
    ) -> Duration {
        let (times, allowance) = (shared.times, shared.quorum_monitor.latency.allowance());
        let term = shared.raft.metrics().borrow().current_term;
        if std::mem::replace(&mut self.term, term) != term && allowance > times.heartbeat {
            // Another election would void the votes that are still on their way.
            self.abstain_until(now + allowance.mul_f32(1.0 + rand::random::<f32>()));
        }
        let since_tick = self
            .last_tick
            .replace(now)
            .map_or(Duration::ZERO, |last| now.saturating_duration_since(last));
        if since_tick > max_interval + times.election_max {
            self.resumed = Some(now);
        }
        let silent_since = self
            .resumed
            .map_or(last_contact, |resumed| resumed.max(last_contact));
        let silent_for = now.saturating_duration_since(silent_since);
        if silent_for < times.election_max + allowance {
            self.reset(shared, now);
            return silent_for;
        }
        match self.round.take() {
            Some(round) if round.task.is_finished() => {
                // An aborted probe counts as failed.
                self.is_answered = Some(round.task.await.unwrap_or(false));
                self.next_round = Some(now + times.election_min);
            }
            Some(round) => {
                // Treat a slow probe as failed, because the election timeout may fire at any time
                // now.
                if now.saturating_duration_since(round.begun) >= times.election_min / 2 + allowance
                {
                    self.is_answered = Some(false);
                }
                self.round = Some(round);
            }
            None if self.next_round.is_none_or(|next| now >= next) => {
                self.round = Some(start_probe(shared, now));
            }
            None => {}
        }
        // The last message of the lost leader is no evidence, so the period begins after it.
        let period = silent_for
            .saturating_sub(times.heartbeat)
            .min(times.election() + allowance);
        let wanted = match self.is_answered {
            None => return silent_for,
            Some(false) => Elections::NoQuorum,
            Some(true) if self.abstains_until.is_some_and(|until| now < until) => {
                Elections::BackingOff
            }
            Some(true) if shared.is_called_by_quorum(period) => {
                self.reached(times.election_max, now)
            }
            // The others may not have noticed yet that there is no leader.
            Some(true) if silent_for < times.election() + allowance * 2 => Elections::BackingOff,
            Some(true) => Elections::NotCalled,
        };
        self.is_unreachable = wanted == Elections::NotCalled && silent_for > times.lease;
        self.set(shared, wanted);
        silent_for
    }

    /// Whether the others are running but cannot connect to this member.
    pub fn is_unreachable(&self) -> bool {
        self.is_unreachable
    }

    /// Starts no election before `until`.
    pub fn abstain_until(&mut self, until: Instant) {
        self.abstains_until = self.abstains_until.max(Some(until));
    }

    /// The election state while a quorum responds.
    fn reached(&mut self, timeout: Duration, now: Instant) -> Elections {
        let since = *self.reached_since.get_or_insert(now);
        if now.saturating_duration_since(since) < timeout * BACKOFF_AFTER_TIMEOUTS {
            return Elections::Allowed;
        }
        let (_, abstains) = match self.backoff {
            Some((until, abstains)) if now < until => (until, abstains),
            Some(_) | None => {
                let length = timeout * (1 + rand::random::<u32>() % MAX_BACKOFF_TIMEOUTS);
                *self.backoff.insert((now + length, rand::random()))
            }
        };
        if abstains {
            Elections::BackingOff
        } else {
            Elections::Allowed
        }
    }

    /// Disables elections and discards any probe, because there is a leader.
    pub fn reset(&mut self, shared: &Shared, now: Instant) {
        if let Some(round) = self.round.take() {
            round.task.abort();
        }
        self.next_round = None;
        self.is_answered = None;
        self.is_unreachable = false;
        self.reached_since = None;
        self.backoff = None;
        self.last_tick = Some(now);
        self.set(shared, Elections::HasLeader);
    }

    fn set(&mut self, shared: &Shared, wanted: Elections) {
        let before = self.elections.replace(wanted);
        if before == Some(wanted) {
            return;
        }
        if wanted == Elections::NoQuorum {
            (self.reached_since, self.backoff) = (None, None);
            tracing::warn!(
                reason = "no-quorum",
                "cannot reach a quorum of Raft voters; not starting an election"
            );
        } else if wanted == Elections::NotCalled {
            tracing::warn!(
                reason = "member-unreachable",
                "no Raft leader and no quorum calls this member; not starting an election (check \
                 that the others can connect to its gRPC port)"
            );
        } else if before == Some(Elections::NoQuorum) {
            tracing::info!("a quorum of Raft voters is reachable again; elections are enabled");
        }
        let is_on = wanted == Elections::Allowed;
        let runtime_config = shared.raft.runtime_config();
        runtime_config.elect(is_on);
        // openraft's tick is needed only for elections.
        runtime_config.tick(is_on);
    }
}

fn start_probe(shared: &Arc<Shared>, now: Instant) -> Round {
    let metrics = shared.raft.metrics().borrow().clone();
    let membership = metrics.membership_config.membership();
    let configurations = membership.get_joint_config().clone();
    let voters: BTreeMap<u64, PeerNode> = configurations
        .iter()
        .flatten()
        .filter_map(|voter| Some((*voter, membership.get_node(voter)?.clone())))
        .collect();
    let shared = Arc::clone(shared);
    Round {
        begun: now,
        task: tokio::spawn(async move {
            let links = Arc::clone(&shared.links);
            let reached = probe_voters(links, voters, configurations).await;
            // Handle the result without waiting for the next tick.
            shared.wake.notify_one();
            reached
        }),
    }
}

/// Probes all voters concurrently, and returns as soon as a quorum of every configuration has
/// responded.
async fn probe_voters(
    links: Arc<TransportContext>,
    voters: BTreeMap<u64, PeerNode>,
    configurations: Vec<BTreeSet<u64>>,
) -> bool {
    let own = links.identity.node_id;
    let mut answered = BTreeSet::from([own]);
    let mut probes = JoinSet::new();
    for (voter, node) in voters.into_iter().filter(|(voter, _)| *voter != own) {
        let peer = PeerClient::new(Arc::clone(&links), voter, &node);
        probes.spawn(async move { peer.is_reachable().await.then_some(voter) });
    }
    while !is_quorum(&answered, &configurations) {
        match probes.join_next().await {
            Some(Ok(Some(voter))) => {
                answered.insert(voter);
            }
            Some(_) => {}
            None => return false,
        }
    }
    // The remaining probes tell those voters that this member can call them.
    probes.detach_all();
    true
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn leaderless_member_alternates_elections_with_backoff() {
        let (mut pre_vote, begin) = (PreVote::default(), Instant::now());
        let timeout = Duration::from_millis(100);
        let mut seen = |ms| pre_vote.reached(timeout, begin + Duration::from_millis(ms));
        assert!((0..8).all(|at| seen(at * 100) == Elections::Allowed));
        let later: Vec<Elections> = (8..2_000).map(|at| seen(at * 100)).collect();
        for either in [Elections::Allowed, Elections::BackingOff] {
            assert!(later.contains(&either), "never {either:?}");
        }
    }

    #[test]
    fn quorum_needs_majority_of_every_configuration() {
        let of = |nodes: &[u64]| nodes.iter().copied().collect::<BTreeSet<u64>>();
        assert!(is_quorum(&of(&[1, 2]), &[of(&[1, 2, 3])]));
        assert!(!is_quorum(&of(&[1]), &[of(&[1, 2, 3])]));
        assert!(!is_quorum(&of(&[1, 2]), &[of(&[1, 2, 3, 4])]));
        assert!(!is_quorum(&of(&[1, 2]), &[of(&[1, 2, 3]), of(&[3, 4, 5])]));
        assert!(is_quorum(
            &of(&[1, 3, 4]),
            &[of(&[1, 2, 3]), of(&[3, 4, 5])]
        ));
    }
}
