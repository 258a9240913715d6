//! How far the WAL is archived, with any kind of archiver, and which segments no primary will archive.
//!
//! A primary answers for the WAL from [`ArchivePosition::since`] on. Earlier WAL that is not archived is
//! stranded: the members that have it keep it and archive it themselves.

use serde::{Deserialize, Serialize};

use crate::base::{Epoch, Lsn, TimelineId, WalEnd};

/// A primary's first segment that is not archived. Positions sort from the oldest to the newest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ArchivePosition {
    /// The primary's epoch.
    pub epoch: Epoch,
    /// The segment's timeline. `None` while a history file is waiting before it.
    pub timeline: Option<TimelineId>,
    /// The LSN at which the segment starts.
    pub start: Lsn,
    /// The WAL from here to `start` is archived.
    pub since: Lsn,
    /// Whether the segment has been complete for several seconds.
    pub is_late: bool,
}

/// What a member archives after its promotion.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Inheritance {
    /// The first segment that it submits, or `None` for all that it has.
    pub first: Option<WalEnd>,
    /// Its [`ArchivePosition::since`].
    pub since: Lsn,
}

impl Inheritance {
    /// For a member whose WAL starts at `oldest` and ends at `end`, after a primary at `previous`.
    pub fn of(previous: Option<ArchivePosition>, oldest: Lsn, end: WalEnd) -> Inheritance {
        // The position on another timeline says nothing about this one's ancestors.
        let previous = previous.filter(|it| it.timeline == Some(end.timeline));
        let continued = previous.filter(|it| (oldest..=end.lsn).contains(&it.start));
        Inheritance {
            first: previous.map(|it| WalEnd {
                timeline: end.timeline,
                lsn: it.start,
            }),
            since: continued.map_or(oldest, |it| it.since),
        }
    }
}

/// Consecutive stranded segments that a member knows to be archived. The others then omit their copies,
/// which an `archive_command` may refuse as duplicates.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeliveredWal {
    /// The start of the first segment.
    pub from: WalEnd,
    /// The end of the last.
    pub until: WalEnd,
}

impl DeliveredWal {
    /// Whether it has all of `other`.
    pub fn includes(&self, other: &DeliveredWal) -> bool {
        let is_ordered = |a: WalEnd, b: WalEnd| a.timeline <= b.timeline && a.lsn <= b.lsn;
        is_ordered(self.from, other.from) && is_ordered(other.until, self.until)
    }

    /// Joins `earlier` if that ends where this begins.
    pub fn after(self, earlier: Option<DeliveredWal>) -> DeliveredWal {
        let adjacent = earlier.filter(|it| it.until.lsn == self.from.lsn);
        DeliveredWal {
            from: adjacent.map_or(self.from, |it| it.from),
            until: self.until,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(timeline: u32, lsn: u64) -> WalEnd {
        WalEnd {
            timeline: TimelineId(timeline),
            lsn: Lsn(lsn),
        }
    }

    #[test]
    fn a_new_primary_answers_for_earlier_wal_only_if_it_has_the_whole_backlog() {
        let previous = Some(ArchivePosition {
            epoch: Epoch(1),
            timeline: Some(TimelineId(2)),
            start: Lsn(500),
            since: Lsn(100),
            is_late: true,
        });
        let since = |oldest, end| Inheritance::of(previous, Lsn(oldest), end).since.0;
        assert_eq!(since(500, at(2, 900)), 100);
        assert_eq!(since(600, at(2, 900)), 600);
        assert_eq!(since(300, at(3, 900)), 300, "another timeline");
        assert_eq!(since(300, at(2, 400)), 300, "a restore to an earlier point");
    }

    #[test]
    fn delivered_wal_has_no_hole() {
        let segment = |timeline, lsn| DeliveredWal {
            from: at(timeline, lsn),
            until: at(timeline, lsn + 100),
        };
        let joined = segment(2, 200).after(Some(segment(1, 100)));
        assert!(joined.includes(&segment(1, 100)) && joined.includes(&segment(2, 200)));
        assert!(!joined.includes(&segment(1, 300)) && !joined.includes(&segment(3, 200)));
        assert!(
            !segment(2, 400)
                .after(Some(joined))
                .includes(&segment(2, 300))
        );
    }
}
