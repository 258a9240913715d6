//! The timeline ledger: records which epoch created each timeline and where it forked.
//!
//! WAL positions are compared through the ledger, never by LSN alone, because an abandoned timeline
//! can be longer than the current one.
//!
//! No entry is ever dropped, because a member or a backup may return from any earlier timeline.
//! Every query therefore reads each entry a constant number of times.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::lsn::Lsn;
use super::timeline::TimelineId;
use crate::base::epoch::Epoch;
use crate::base::ids::{Incarnation, MemberName};

#[cfg(test)]
thread_local! {
    /// Lets tests measure the work of a query.
    pub(super) static COMPARISONS: std::cell::Cell<usize> = const { std::cell::Cell::new(0) };
}

/// The timeline of one epoch.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct LedgerEntry {
    /// The epoch.
    pub epoch: Epoch,
    /// The epoch's primary.
    pub member: MemberName,
    /// The incarnation of that primary's data directory.
    pub incarnation: Incarnation,
    /// The timeline allocated to the epoch, or `parent` if the epoch continues that.
    pub timeline: TimelineId,
    /// The primary's timeline at the time of the grant.
    pub parent: TimelineId,
    /// The primary's end of WAL at the time of the grant.
    pub start: Lsn,
    /// The LSN reported by `Promoted`. It equals `start`, except in entries of release 0.4.0 and
    /// earlier that lowered a parameter.
    pub fork: Option<Lsn>,
}

impl LedgerEntry {
    /// The LSN at which this timeline forks from its parent, or `start` if that is not yet
    /// reported.
    pub fn fork(&self) -> Lsn {
        self.fork.unwrap_or(self.start)
    }

    /// Whether the epoch continues its primary's timeline after a clean shutdown, and creates none.
    pub fn continues(&self) -> bool {
        self.timeline == self.parent
    }

    fn is_on(&self, timeline: TimelineId) -> bool {
        #[cfg(test)]
        COMPARISONS.set(COMPARISONS.get() + 1);
        self.timeline == timeline
    }

    fn created(&self, timeline: TimelineId) -> bool {
        self.is_on(timeline) && !self.continues()
    }
}

/// Every timeline of this cluster. `Grant` adds an entry and `Promoted` sets its `fork`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Ledger {
    /// The timeline on which the cluster was initialized or adopted. It belongs to epoch 0.
    pub base: TimelineId,
    /// One entry per grant, oldest first.
    pub entries: Vec<LedgerEntry>,
}

impl Default for Ledger {
    fn default() -> Self {
        Ledger {
            base: TimelineId::FIRST,
            entries: Vec::new(),
        }
    }
}

/// A WAL position, ordered first by the epoch that wrote it and then by LSN.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Position {
    /// The epoch that created the timeline, or a later one that continued it before `end`.
    pub epoch: Epoch,
    /// The end of WAL on that timeline.
    pub end: Lsn,
}

/// How a member's WAL relates to the history of a target timeline.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Relation {
    /// The WAL is a prefix of the target's history, or is on the target timeline itself.
    InHistory,
    /// The WAL has diverged: the member must be rewound to `fork` or re-cloned.
    Diverged {
        /// The last common LSN.
        fork: Lsn,
    },
    /// The member's timeline is not in the ledger.
    Unknown,
}

impl Ledger {
    /// The entry that created `timeline`.
    pub fn entry(&self, timeline: TimelineId) -> Option<&LedgerEntry> {
        self.entries.iter().find(|entry| entry.created(timeline))
    }

    /// The entries that created a timeline, oldest first.
    pub fn forks(&self) -> impl DoubleEndedIterator<Item = &LedgerEntry> + Clone {
        self.entries.iter().filter(|entry| !entry.continues())
    }

    /// The latest epoch on `timeline`. Only its primary can have written that timeline under a grant.
    pub fn writer(&self, timeline: TimelineId) -> Option<&LedgerEntry> {
        self.entries.iter().rfind(|entry| entry.is_on(timeline))
    }

    /// The entries that created `timeline` and its ancestors, newest first.
    pub fn lineage(&self, timeline: TimelineId) -> impl Iterator<Item = &LedgerEntry> {
        let is_ordered = self.is_ordered();
        let (mut older, mut next) = (self.entries.iter(), timeline);
        std::iter::from_fn(move || {
            let found = if is_ordered {
                older.rfind(|entry| entry.created(next))
            } else {
                self.entry(next)
            };
            let entry = found?;
            next = entry.parent;
            Some(entry)
        })
    }

    /// Whether each timeline occurs once and after its parent, so that one backward pass finds all
    /// ancestors. A ledger that violates this is searched from the start for each ancestor.
    fn is_ordered(&self) -> bool {
        let mut pairs = self.forks().zip(self.forks().skip(1));
        pairs.all(|(older, newer)| older.timeline < newer.timeline)
            && self.forks().all(|entry| entry.parent < entry.timeline)
    }

    /// The entry of `epoch`.
    pub fn of_epoch(&self, epoch: Epoch) -> Option<&LedgerEntry> {
        self.entries.iter().find(|entry| entry.epoch == epoch)
    }

    /// The highest timeline ever allocated.
    pub fn highest(&self) -> TimelineId {
        self.entries
            .iter()
            .map(|entry| entry.timeline)
            .max()
            .unwrap_or(self.base)
            .max(self.base)
    }

    /// Converts a timeline and LSN to a [`Position`]. Returns `None` if the timeline is not in the
    /// ledger.
    pub fn position(&self, timeline: TimelineId, end: Lsn) -> Option<Position> {
        let is_base = timeline == self.base;
        let wrote = |entry: &&LedgerEntry| {
            entry.is_on(timeline)
                && if entry.continues() {
                    entry.start < end
                } else {
                    !is_base
                }
        };
        let writer = self.entries.iter().rfind(wrote).map(|entry| entry.epoch);
        let epoch = writer.or(is_base.then_some(Epoch::NONE))?;
        Some(Position { epoch, end })
    }

    /// How WAL that ends at (`timeline`, `end`) relates to the history of timeline `target`.
    pub fn relation(&self, timeline: TimelineId, end: Lsn, target: TimelineId) -> Relation {
        if self.position(timeline, end).is_none() {
            return Relation::Unknown;
        }
        if timeline == target {
            return Relation::InHistory;
        }
        if let Some(entry) = self.lineage(target).find(|entry| entry.parent == timeline) {
            return if end <= entry.fork() {
                Relation::InHistory
            } else {
                Relation::Diverged { fork: entry.fork() }
            };
        }
        self.common_ancestor(timeline, target)
            .map_or(Relation::Unknown, |fork| Relation::Diverged { fork })
    }

    /// The LSN at which two timelines diverge. `left` must not be an ancestor of `right`.
    fn common_ancestor(&self, left: TimelineId, right: TimelineId) -> Option<Lsn> {
        let ends_on_right = self.switch_points(right);
        self.lineage(left).find_map(|entry| {
            let end_on_right = *ends_on_right.get(&entry.parent)?;
            Some(end_on_right.map_or(entry.fork(), |end| end.min(entry.fork())))
        })
    }

    fn switch_points(&self, target: TimelineId) -> BTreeMap<TimelineId, Option<Lsn>> {
        self.ancestry(target).into_iter().collect()
    }

    /// `target` and its ancestors, newest first, each with its switch point (`None` for `target`).
    pub fn ancestry(&self, target: TimelineId) -> Vec<(TimelineId, Option<Lsn>)> {
        let lineage = self.lineage(target);
        let ancestors = lineage.map(|entry| (entry.parent, Some(entry.fork())));
        std::iter::once((target, None)).chain(ancestors).collect()
    }

    /// `timeline` and its ancestors, newest first, except those on which the history of `target`
    /// continues after `fork`.
    pub fn abandoned_timelines(
        &self,
        timeline: TimelineId,
        target: TimelineId,
        fork: Lsn,
    ) -> Vec<TimelineId> {
        let followed = self.switch_points(target);
        let continues = |id: TimelineId| {
            let found = followed.get(&id).copied();
            found.is_some_and(|end| end.is_none_or(|end| end > fork))
        };
        let own = self.ancestry(timeline).into_iter().map(|(id, _)| id);
        own.filter(|id| !continues(*id)).collect()
    }
}

/// The primary that wrote `timeline` and was promoted again from before `end`, on the way to
/// `current`. It has lost WAL that it had sent, and that WAL may hold acknowledged commits.
pub(crate) fn primary_that_lost(
    ledger: &Ledger,
    (timeline, end): (TimelineId, Lsn),
    current: TimelineId,
) -> Option<&MemberName> {
    let writer = ledger.writer(timeline)?;
    let mut ancestors = ledger.lineage(current);
    let next = ancestors.find(|entry| entry.parent == timeline)?;
    let is_same = next.member == writer.member && next.incarnation == writer.incarnation;
    (is_same && end > next.fork()).then_some(&writer.member)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(epoch: u64, timeline: u32, parent: u32, start: u64) -> LedgerEntry {
        LedgerEntry {
            epoch: Epoch(epoch),
            member: "a".parse().expect("name"),
            incarnation: Incarnation(1),
            timeline: TimelineId(timeline),
            parent: TimelineId(parent),
            start: Lsn(start),
            fork: Some(Lsn(start)),
        }
    }

    #[test]
    fn lists_timelines_abandoned_by_a_rewind() {
        // 1 to 2 at 200; from 2, 3 at 300 and 4 at 400; from 4, 5 at 500.
        let ledger = Ledger {
            base: TimelineId(1),
            entries: vec![
                entry(1, 2, 1, 200),
                entry(2, 3, 2, 300),
                entry(3, 4, 2, 400),
                entry(4, 5, 4, 500),
            ],
        };
        let left = |timeline, target, fork| {
            let left =
                ledger.abandoned_timelines(TimelineId(timeline), TimelineId(target), Lsn(fork));
            left.into_iter().map(|id| id.0).collect::<Vec<_>>()
        };
        assert_eq!(left(2, 3, 300), [2, 1], "continued after the fork");
        assert_eq!(
            left(4, 3, 300),
            [4, 2, 1],
            "branch of an abandoned timeline"
        );
        assert_eq!(
            left(3, 5, 300),
            [3, 1],
            "the target history continues on timeline 2"
        );
        assert_eq!(
            left(5, 4, 500),
            [5, 2, 1],
            "the target history continues on timeline 4"
        );
    }

    #[test]
    fn abandoned_branch_is_diverged_regardless_of_length() {
        let ledger = Ledger {
            base: TimelineId(1),
            entries: vec![
                entry(1, 2, 1, 100),
                entry(2, 3, 2, 200),
                entry(3, 4, 2, 150),
            ],
        };
        let main = TimelineId(4);
        assert_eq!(
            ledger.relation(TimelineId(2), Lsn(150), main),
            Relation::InHistory
        );
        assert_eq!(
            ledger.relation(TimelineId(2), Lsn(151), main),
            Relation::Diverged { fork: Lsn(150) }
        );
        assert_eq!(
            ledger.relation(TimelineId(3), Lsn(900), main),
            Relation::Diverged { fork: Lsn(150) }
        );
        assert_eq!(
            ledger.relation(TimelineId(1), Lsn(100), main),
            Relation::InHistory
        );
        assert_eq!(
            ledger.relation(TimelineId(4), Lsn(200), TimelineId(2)),
            Relation::Diverged { fork: Lsn(150) },
            "a descendant has diverged from its ancestor"
        );
        assert_eq!(
            ledger.relation(TimelineId(9), Lsn(1), main),
            Relation::Unknown
        );
        assert!(
            ledger.position(TimelineId(4), Lsn(1)) > ledger.position(TimelineId(3), Lsn(900)),
            "the newer epoch wins over the longer WAL"
        );
    }
}
