//! The events that the leader has yet to deliver to one webhook.

use std::cell::LazyCell;
use std::collections::VecDeque;

use cluster_core::features::history::entry::HISTORY_KEPT;
use cluster_core::{ClusterState, EventKind};
use cluster_proto::v1;

use super::payload::{Severity, ends_planned_change, resolves_outage, severity};
use crate::features::history::events::events_after;

/// When more events are waiting, the oldest are dropped.
const CAPACITY: usize = HISTORY_KEPT;

/// An event to deliver.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Notification {
    pub event: v1::Event,
    /// The number of earlier events with the same log index.
    pub ordinal: usize,
    pub severity: Severity,
}

/// What [`Queue::refill`] could not keep.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Loss {
    /// Events that were dropped from the full queue.
    pub overflowed: u64,
    /// Whether the history no longer reaches back to the position, so that an unknown number of
    /// events is missing.
    pub has_gap: bool,
}

pub(super) struct Queue {
    waiting: VecDeque<Notification>,
    /// The index up to which the history has been read.
    read: u64,
    min_severity: Severity,
    /// Whether people read it, who need not be told that planned work has ended.
    pub is_chat: bool,
}

impl Queue {
    /// An empty queue that continues after the log index `position`.
    pub fn after(position: u64, min_severity: Severity) -> Queue {
        Queue {
            waiting: VecDeque::new(),
            read: position,
            is_chat: false,
            min_severity,
        }
    }

    /// Appends the new events of the history.
    pub fn refill(&mut self, state: &ClusterState) -> Loss {
        let oldest = state.history.first().map_or(0, |entry| entry.index);
        let mut loss = Loss {
            overflowed: 0,
            has_gap: state.history.len() >= HISTORY_KEPT && self.read.saturating_add(1) < oldest,
        };
        let mut ordinal = 0;
        let changes = LazyCell::new(|| state.primary_changes());
        for event in events_after(state, self.read) {
            ordinal = if event.index == self.read {
                ordinal + 1
            } else {
                0
            };
            self.read = event.index;
            // The receivers learn of a member that is down as a lasting problem.
            if EventKind::from(event.what.as_str()).is_presence() {
                continue;
            }
            let severity = severity(&event, &changes);
            let is_due = || {
                resolves_outage(&event) && !(self.is_chat && ends_planned_change(&event, &changes))
            };
            if severity < self.min_severity && !is_due() {
                continue;
            }
            if self.waiting.len() >= CAPACITY {
                self.waiting.pop_front();
                loss.overflowed += 1;
            }
            self.waiting.push_back(Notification {
                event,
                ordinal,
                severity,
            });
        }
        loss
    }

    /// The next event to deliver.
    pub fn front(&self) -> Option<&Notification> {
        self.waiting.front()
    }

    /// Removes `done`, unless it was dropped in the meantime.
    pub fn remove(&mut self, done: &Notification) {
        if self.front() == Some(done) {
            self.waiting.pop_front();
        }
    }

    pub fn pending(&self) -> u64 {
        self.waiting.len() as u64
    }

    /// The log index up to which no event is waiting.
    pub fn position(&self) -> u64 {
        self.front()
            .map_or(self.read, |next| next.event.index.saturating_sub(1))
    }
}

#[cfg(test)]
mod tests {
    use cluster_core::Epoch;
    use cluster_core::features::history::entry::HistoryEntry;

    use super::*;

    fn state(indexes: impl IntoIterator<Item = u64>) -> ClusterState {
        let entry = |index| HistoryEntry {
            index,
            at_unix_ms: 0,
            epoch: Epoch(1),
            what: EventKind::Paused,
            member: None,
            timeline: None,
            lsn: None,
            reason: String::new(),
            by: None,
            outage_ms: None,
            detail: None,
        };
        ClusterState {
            history: indexes.into_iter().map(entry).collect(),
            ..ClusterState::default()
        }
    }

    #[test]
    fn the_position_passes_an_index_only_after_all_its_events() {
        let mut queue = Queue::after(3, Severity::Info);
        assert_eq!(queue.refill(&state([3, 7, 7, 9])), Loss::default());
        let mut steps = Vec::new();
        while let Some(next) = queue.front().cloned() {
            queue.remove(&next);
            steps.push((next.event.index, next.ordinal, queue.position()));
        }
        assert_eq!(steps, [(7, 0, 6), (7, 1, 8), (9, 0, 9)]);
    }

    #[test]
    fn skipped_events_advance_the_position() {
        let mut queue = Queue::after(0, Severity::Warning);
        queue.refill(&state([3, 7]));
        assert_eq!((queue.pending(), queue.position()), (0, 7));
    }

    #[test]
    fn a_lost_member_is_not_reported_besides_its_problem() {
        let mut state = state([3, 5, 7]);
        state.history[0].what = EventKind::MemberLost;
        state.history[1].what = EventKind::MemberReturned;
        state.history[2].what = EventKind::MemberRebooted;
        let mut queue = Queue::after(0, Severity::Info);
        queue.refill(&state);
        assert_eq!((queue.pending(), queue.position()), (0, 7));
    }

    #[test]
    fn each_loss_is_reported_once() {
        let kept = HISTORY_KEPT as u64;
        let mut queue = Queue::after(0, Severity::Info);
        assert_eq!(queue.refill(&state(1..=kept)), Loss::default());
        let later = state(4..=kept + 3);
        let loss = queue.refill(&later);
        assert_eq!((loss.overflowed, loss.has_gap), (3, false));
        let mut restarted = Queue::after(1, Severity::Info);
        assert!(restarted.refill(&later).has_gap);
        assert_eq!(restarted.refill(&later), Loss::default());
    }
}
