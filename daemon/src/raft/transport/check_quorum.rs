//! A substitute for Raft check-quorum: a leader that has lost its quorum suspends its heartbeats.
//!
//! An openraft leader never steps down by itself, and its heartbeats keep the followers it still
//! reaches from electing another. With a one-way link failure or a partial partition, no leader
//! could ever be elected.
//!
//! A leader without a quorum for `2 × election_max` therefore sends no heartbeats or entries. After
//! every two election periods it sends for a short window to see whether the quorum is back. The
//! gap is longer than any follower's election timeout. A leader that others cannot call yields in
//! the same way.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use cluster_core::base::lease::LeaseTimes;
use cluster_core::features::failover::callers::Callers;
use parking_lot::{Mutex, MutexGuard};
use tokio::time::Instant;

use super::latency::Latency;
use crate::raft::boottime;
use crate::raft::types::Vote;

/// Tracks follower acknowledgements and decides whether the leader may send.
#[derive(Debug)]
pub struct QuorumMonitor {
    /// Extends the timers of this process.
    pub latency: Latency,
    times: LeaseTimes,
    inner: Mutex<MonitorState>,
    callers: Mutex<Callers>,
}

#[derive(Debug, Default)]
struct MonitorState {
    vote: Option<Vote>,
    since: Option<Instant>,
    acknowledged: BTreeMap<u64, Instant>,
    suspension: Option<Suspension>,
    /// The last tick, and since when the ticks have been regular.
    ticks: Option<(Instant, Instant)>,
}

#[derive(Clone, Copy, Debug)]
struct Suspension {
    /// Acknowledgements of messages sent after this time end the suspension.
    since: Instant,
    window_until: Instant,
    next_window: Instant,
}

/// What the ticker must do next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum QuorumAction {
    /// Nothing changed.
    Keep,
    /// Suspend heartbeats.
    Suspend,
    /// Send one round of heartbeats.
    OpenWindow,
    /// Resume heartbeats.
    Resume,
}

impl QuorumMonitor {
    /// Creates the monitor for a process that is not the leader.
    pub fn new(times: LeaseTimes) -> QuorumMonitor {
        QuorumMonitor {
            times,
            latency: Latency::default(),
            inner: Mutex::default(),
            callers: Mutex::default(),
        }
    }

    /// The calls that this process has received.
    pub fn callers(&self) -> MutexGuard<'_, Callers> {
        self.callers.lock()
    }

    /// Records an authenticated call from `node`.
    pub fn called(&self, node: u64) {
        self.callers().called(node, boottime());
    }

    /// Records that the host of `node` refused a connection.
    pub fn refused(&self, node: u64) {
        self.callers().refused(node, boottime());
    }

    /// Suspends heartbeats although a quorum acknowledges them, so that another leader is elected.
    pub fn suspend(&self, now: Instant) {
        self.inner.lock().suspension = Some(self.suspension_from(now));
    }

    fn suspension_from(&self, now: Instant) -> Suspension {
        Suspension {
            // Another task may be just about to send a message.
            since: now + self.times.heartbeat,
            window_until: now,
            next_window: now + self.times.election() * 2,
        }
    }

    /// Whether entries and heartbeats may be sent at `now`.
    pub fn may_send(&self, now: Instant) -> bool {
        self.inner
            .lock()
            .suspension
            .is_none_or(|silent| now < silent.window_until)
    }

    /// Whether this leader has suspended its heartbeats.
    pub fn is_suspended(&self) -> bool {
        self.inner.lock().suspension.is_some()
    }

    /// Records that `node` acknowledged a message sent under `vote` at time `sent`.
    pub fn acknowledged(&self, vote: Vote, node: u64, sent: Instant) {
        self.callers().acknowledged(node, &self.times, boottime());
        let mut state = self.inner.lock();
        match state.vote {
            Some(known) if known == vote => {}
            // A late reply to an earlier vote.
            Some(known) if known > vote => return,
            _ => state.begin(vote, sent),
        }
        let newest = state.acknowledged.entry(node).or_insert(sent);
        *newest = (*newest).max(sent);
    }

    /// Whether each of `nodes` acknowledged a message that was sent under `vote` at `since` or later.
    pub fn all_acknowledged(&self, vote: Vote, nodes: &[u64], since: Instant) -> bool {
        let state = self.inner.lock();
        let answered = |node| state.acknowledged.get(node).is_some_and(|at| *at >= since);
        state.vote == Some(vote) && nodes.iter().all(answered)
    }

    /// The time since a quorum of every configuration last acknowledged this leader; `None` if it
    /// is not the leader under `vote`.
    pub fn quorum_age(
        &self,
        vote: Vote,
        own: u64,
        configurations: &[BTreeSet<u64>],
        now: Instant,
    ) -> Option<Duration> {
        let state = self.inner.lock();
        if state.vote != Some(vote) {
            return None;
        }
        let since = state.since?;
        let last_ack = |node: &u64| {
            if *node == own {
                now
            } else {
                state.acknowledged.get(node).copied().unwrap_or(since)
            }
        };
        configurations
            .iter()
            .map(|voters| {
                let mut moments: Vec<Instant> = voters.iter().map(last_ack).collect();
                moments.sort_unstable_by(|a, b| b.cmp(a));
                moments.get(voters.len() / 2).map_or(now, |moment| *moment)
            })
            .min()
            .map(|oldest| now.saturating_duration_since(oldest.min(now)))
    }

    /// Runs one tick as the leader under `vote`. `age` comes from [`QuorumMonitor::quorum_age`].
    pub fn lead(&self, vote: Vote, age: Option<Duration>, now: Instant) -> QuorumAction {
        let mut state = self.inner.lock();
        if state.vote != Some(vote) {
            let was_suspended = state.suspension.is_some();
            state.begin(vote, now);
            return if was_suspended {
                QuorumAction::Resume
            } else {
                QuorumAction::Keep
            };
        }
        let age = age.unwrap_or_default();
        // A leader that did not run has sent nothing that the others could have acknowledged.
        let limit = self.times.election_max * 2;
        let running_since = match state.ticks {
            Some((last, _)) if now > last + limit => now,
            Some((_, since)) => since,
            None => state.since.unwrap_or(now),
        };
        state.ticks = Some((now, running_since));
        let election = self.times.election();
        match state.suspension {
            None if age.min(now - running_since) > limit + self.latency.allowance() => {
                state.suspension = Some(self.suspension_from(now));
                QuorumAction::Suspend
            }
            None => QuorumAction::Keep,
            Some(silent) if age < now.saturating_duration_since(silent.since) => {
                state.suspension = None;
                QuorumAction::Resume
            }
            Some(silent) if now >= silent.next_window => {
                state.suspension = Some(Suspension {
                    since: silent.since,
                    window_until: now + self.times.heartbeat * 3,
                    next_window: now + election * 2,
                });
                QuorumAction::OpenWindow
            }
            Some(_) => QuorumAction::Keep,
        }
    }

    /// Runs one tick as a follower.
    pub fn follow(&self) -> QuorumAction {
        let mut state = self.inner.lock();
        let was_suspended = state.suspension.is_some();
        *state = MonitorState::default();
        if was_suspended {
            QuorumAction::Resume
        } else {
            QuorumAction::Keep
        }
    }
}

impl MonitorState {
    fn begin(&mut self, vote: Vote, now: Instant) {
        *self = MonitorState {
            vote: Some(vote),
            since: Some(now),
            ..MonitorState::default()
        };
    }
}

#[cfg(test)]
mod tests {
    use cluster_core::base::lease::Preset;

    use super::*;

    const OWN: u64 = 1;

    fn voters(of: &[u64]) -> Vec<BTreeSet<u64>> {
        vec![of.iter().copied().collect()]
    }

    #[test]
    fn quorum_age_is_that_of_the_most_recent_majority() {
        let monitor = QuorumMonitor::new(Preset::Lan.times());
        let vote = Vote::new_committed(3, OWN);
        let start = Instant::now();
        let ms = Duration::from_millis;
        monitor.acknowledged(vote, 2, start);
        monitor.acknowledged(vote, 3, start + ms(300));
        let now = start + ms(1000);
        assert_eq!(
            monitor.quorum_age(vote, OWN, &voters(&[1, 2, 3]), now),
            Some(ms(700))
        );
        assert_eq!(
            monitor.quorum_age(vote, OWN, &voters(&[1]), now),
            Some(ms(0))
        );
        let joint = [voters(&[1, 2, 3]), voters(&[2, 3, 4])].concat();
        assert_eq!(monitor.quorum_age(vote, OWN, &joint, now), Some(ms(1000)));
        assert_eq!(
            monitor.quorum_age(Vote::new_committed(4, OWN), OWN, &joint, now),
            None
        );
    }

    #[test]
    fn leader_without_quorum_suspends_probes_and_resumes() {
        let times = Preset::Lan.times();
        let monitor = QuorumMonitor::new(times);
        let vote = Vote::new_committed(3, OWN);
        let config = voters(&[1, 2, 3]);
        let mut now = Instant::now();
        let tick =
            |now: Instant| monitor.lead(vote, monitor.quorum_age(vote, OWN, &config, now), now);
        assert_eq!(tick(now), QuorumAction::Keep);
        now += times.election_max * 2 + Duration::from_millis(1);
        assert_eq!(tick(now), QuorumAction::Suspend);
        assert!(!monitor.may_send(now));
        now += times.election() * 2;
        assert_eq!(tick(now), QuorumAction::OpenWindow);
        assert!(monitor.may_send(now));
        now += times.heartbeat * 3;
        assert_eq!(tick(now), QuorumAction::Keep);
        assert!(!monitor.may_send(now));
        now += times.election() * 2;
        assert_eq!(tick(now), QuorumAction::OpenWindow);
        monitor.acknowledged(vote, 2, now);
        assert_eq!(tick(now), QuorumAction::Resume);
        assert!(monitor.may_send(now + times.election()));
    }
}
