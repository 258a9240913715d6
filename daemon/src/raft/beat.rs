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

use super::network::Peer;
use super::store::Shared;

/// Maximum interval between full heartbeats.
const WHOLE_EVERY: Duration = Duration::from_secs(1);

/// Tracks when the latest message round started.
#[derive(Debug, Default)]
pub struct Beat(Mutex<Rounds>);

#[derive(Clone, Copy, Debug, Default)]
struct Rounds {
    newest: Option<Instant>,
    /// The latest full heartbeat.
    whole: Option<Instant>,
    /// The commit index announced by the latest scheduled full heartbeat. The one sent right after
    /// a commit does not count, because it may be too early.
    told: Option<u64>,
}

impl Beat {
    /// Records that a round of messages to all voters starts now.
    pub fn begins(&self, now: Instant) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).newest = Some(now);
    }

    fn begins_whole(&self, now: Instant) {
        let mut rounds = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        (rounds.newest, rounds.whole) = (Some(now), Some(now));
    }

    fn tells(&self, committed: Option<u64>) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).told = committed;
    }

    /// The time until the next heartbeat is due.
    pub fn rest(&self, interval: Duration, now: Instant) -> Duration {
        self.rounds().newest.map_or(Duration::ZERO, |newest| {
            (newest + interval).saturating_duration_since(now)
        })
    }

    /// The start of the latest round, unless a full heartbeat is due because of its age or a new
    /// commit index.
    fn answered_by(&self, now: Instant, committed: Option<u64>) -> Option<Instant> {
        let Rounds {
            newest,
            whole: last_full,
            told: announced_commit,
        } = self.rounds();
        let is_recent = last_full.is_some_and(|last_full| now < last_full + WHOLE_EVERY);
        newest.filter(|_| is_recent && announced_commit == committed)
    }

    fn rounds(&self) -> Rounds {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Shared {
    /// Triggers a full heartbeat, which carries the commit index, to every member.
    pub async fn send_heartbeat(&self) {
        self.beat.begins_whole(Instant::now());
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
        let newest = self.beat.answered_by(now, committed);
        if newest.is_some_and(|newest| self.greet_all(newest)) {
            self.beat.begins(now);
        } else {
            self.beat.tells(committed);
            self.send_heartbeat().await;
        }
    }

    /// Sends one-way heartbeats if every member has answered the round that started at `newest`.
    /// Returns false if a full heartbeat is needed.
    fn greet_all(&self, newest: Instant) -> bool {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow();
        let own = self.identity.node_id;
        let nodes = metrics.membership_config.nodes();
        let others: Vec<_> = nodes.filter(|(node, _)| **node != own).collect();
        let ids: Vec<u64> = others.iter().map(|(node, _)| **node).collect();
        self.silence.has_heard_all(metrics.vote, &ids, newest)
            && others.into_iter().all(|(node, peer_node)| {
                Peer::new(Arc::clone(&self.links), *node, peer_node).greet(metrics.vote)
            })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_heartbeat_is_due_only_so_long_after_any_round() {
        let (schedule, begin) = (Beat::default(), Instant::now());
        let ms = Duration::from_millis;
        assert_eq!(schedule.rest(ms(130), begin), ms(0));
        schedule.begins(begin);
        assert_eq!(schedule.rest(ms(130), begin + ms(50)), ms(80));
        schedule.begins(begin + ms(60));
        assert_eq!(schedule.rest(ms(130), begin + ms(130)), ms(60));
        assert_eq!(schedule.rest(ms(130), begin + ms(190)), ms(0));
    }

    #[test]
    fn the_library_has_its_turn_every_second() {
        let (schedule, begin) = (Beat::default(), Instant::now());
        let ms = Duration::from_millis;
        schedule.begins(begin);
        assert_eq!(
            schedule.answered_by(begin, Some(7)),
            None,
            "no full heartbeat was sent yet"
        );
        schedule.begins_whole(begin);
        assert_eq!(
            schedule.answered_by(begin, Some(7)),
            None,
            "the commit index was not announced yet"
        );
        schedule.tells(Some(7));
        let newest = begin + ms(900);
        schedule.begins(newest);
        assert_eq!(schedule.answered_by(begin + ms(950), Some(7)), Some(newest));
        assert_eq!(schedule.answered_by(begin + ms(950), Some(8)), None, "news");
        assert_eq!(schedule.answered_by(begin + ms(1_000), Some(7)), None);
    }
}
