//! Schedules the leader's heartbeats.
//!
//! Any round of messages resets the followers' election timers, including the round that confirms a
//! lease renewal, so a heartbeat is due one interval after the latest round of any kind. While all
//! members answer those rounds, the heartbeats in between need no reply.
//!
//! openraft's own timer is disabled because it does not know about the other rounds. A full
//! openraft heartbeat is still triggered after each commit and once a second, because only that
//! carries the commit index.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use tokio::time::Instant;

use crate::raft::store::Shared;
use crate::raft::transport::network::PeerClient;

/// Maximum interval between full heartbeats.
const FULL_HEARTBEAT_INTERVAL: Duration = Duration::from_secs(1);

/// Tracks when the latest message round started.
#[derive(Debug, Default)]
pub struct HeartbeatSchedule(Mutex<Rounds>);

#[derive(Clone, Copy, Debug, Default)]
struct Rounds {
    newest: Option<Instant>,
    /// The latest full heartbeat.
    last_full: Option<Instant>,
    /// The commit index announced by the latest scheduled full heartbeat. The one sent right after
    /// a commit does not count, because it may be too early.
    announced_commit: Option<u64>,
}

impl HeartbeatSchedule {
    /// Records that a round of messages to all voters starts now.
    pub fn record_round(&self, now: Instant) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).newest = Some(now);
    }

    fn record_full_round(&self, now: Instant) {
        let mut rounds = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        (rounds.newest, rounds.last_full) = (Some(now), Some(now));
    }

    fn record_announced(&self, committed: Option<u64>) {
        self.0
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .announced_commit = committed;
    }

    /// The time until the next heartbeat is due.
    pub fn time_until_due(&self, interval: Duration, now: Instant) -> Duration {
        self.rounds().newest.map_or(Duration::ZERO, |newest| {
            (newest + interval).saturating_duration_since(now)
        })
    }

    /// The start of the latest round, unless a full heartbeat is due because of its age or a new
    /// commit index.
    fn reusable_round(&self, now: Instant, committed: Option<u64>) -> Option<Instant> {
        let Rounds {
            newest,
            last_full,
            announced_commit,
        } = self.rounds();
        let is_recent =
            last_full.is_some_and(|last_full| now < last_full + FULL_HEARTBEAT_INTERVAL);
        newest.filter(|_| is_recent && announced_commit == committed)
    }

    fn rounds(&self) -> Rounds {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Shared {
    /// Triggers a full heartbeat, which carries the commit index, to every member.
    pub async fn send_heartbeat(&self) {
        self.heartbeats.record_full_round(Instant::now());
        // An error means that Raft has stopped, which is reported elsewhere.
        let _ = self.raft.trigger().heartbeat().await;
    }

    /// The latest index that this process knows to be committed.
    fn committed(&self) -> Option<u64> {
        let metrics = self.raft.metrics();
        let applied = metrics.borrow().last_applied;
        applied.map(|log_id| log_id.index)
    }

    /// Sends a one-way or a full heartbeat, whichever is due.
    pub async fn send_due_heartbeat(&self, now: Instant) {
        let committed = self.committed();
        let newest = self.heartbeats.reusable_round(now, committed);
        if newest.is_some_and(|newest| self.send_one_way_heartbeats(newest)) {
            self.heartbeats.record_round(now);
        } else {
            self.heartbeats.record_announced(committed);
            self.send_heartbeat().await;
        }
    }

    /// Sends one-way heartbeats if every member has answered the round that started at `newest`.
    /// Returns false if a full heartbeat is needed.
    fn send_one_way_heartbeats(&self, newest: Instant) -> bool {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow();
        let own = self.identity.node_id;
        let nodes = metrics.membership_config.nodes();
        let others: Vec<_> = nodes.filter(|(node, _)| **node != own).collect();
        let ids: Vec<u64> = others.iter().map(|(node, _)| **node).collect();
        self.quorum_monitor
            .all_acknowledged(metrics.vote, &ids, newest)
            && others.into_iter().all(|(node, peer_node)| {
                PeerClient::new(Arc::clone(&self.links), *node, peer_node)
                    .send_one_way_heartbeat(metrics.vote)
            })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_heartbeat_is_due_only_so_long_after_any_round() {
        let (schedule, begin) = (HeartbeatSchedule::default(), Instant::now());
        let ms = Duration::from_millis;
        assert_eq!(schedule.time_until_due(ms(130), begin), ms(0));
        schedule.record_round(begin);
        assert_eq!(schedule.time_until_due(ms(130), begin + ms(50)), ms(80));
        schedule.record_round(begin + ms(60));
        assert_eq!(schedule.time_until_due(ms(130), begin + ms(130)), ms(60));
        assert_eq!(schedule.time_until_due(ms(130), begin + ms(190)), ms(0));
    }

    #[test]
    fn the_library_has_its_turn_every_second() {
        let (schedule, begin) = (HeartbeatSchedule::default(), Instant::now());
        let ms = Duration::from_millis;
        schedule.record_round(begin);
        assert_eq!(
            schedule.reusable_round(begin, Some(7)),
            None,
            "no full heartbeat was sent yet"
        );
        schedule.record_full_round(begin);
        assert_eq!(
            schedule.reusable_round(begin, Some(7)),
            None,
            "the commit index was not announced yet"
        );
        schedule.record_announced(Some(7));
        let newest = begin + ms(900);
        schedule.record_round(newest);
        assert_eq!(
            schedule.reusable_round(begin + ms(950), Some(7)),
            Some(newest)
        );
        assert_eq!(
            schedule.reusable_round(begin + ms(950), Some(8)),
            None,
            "news"
        );
        assert_eq!(schedule.reusable_round(begin + ms(1_000), Some(7)), None);
    }
}
