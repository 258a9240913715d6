//! WAL segment numbering and timeline ancestry. Performs no I/O; the `archive` module reads the
//! files.

use std::collections::BTreeMap;

use cluster_core::base::wal::timeline::HistoryLine;
use cluster_core::{Lsn, TimelineId};
use cluster_host::wal::{self, SegmentName};

use crate::format::names::WalName;

/// Identifies a WAL segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Segment {
    /// The segment's timeline.
    pub timeline: TimelineId,
    /// The segment number, counted from LSN 0/0.
    pub number: u64,
}

/// `wal_segment_size` in bytes: a power of two between 1 MiB and 1 GiB, set by `initdb`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SegmentSize(u64);

impl Default for SegmentSize {
    fn default() -> SegmentSize {
        SegmentSize(16 << 20)
    }
}

impl SegmentSize {
    /// Returns `None` for a size that PostgreSQL does not allow.
    pub fn new(bytes: u64) -> Option<SegmentSize> {
        let is_valid = bytes.is_power_of_two() && (1 << 20..=1 << 30).contains(&bytes);
        is_valid.then_some(SegmentSize(bytes))
    }

    /// The size in bytes.
    pub fn bytes(self) -> u64 {
        self.0
    }

    /// The number of the segment that contains an LSN.
    pub fn number(self, at: Lsn) -> u64 {
        at.0 / self.0
    }

    /// The LSN at which a segment starts.
    pub fn begin(self, number: u64) -> Lsn {
        Lsn(number.saturating_mul(self.0))
    }

    /// The file name of a segment.
    pub fn name(self, segment: Segment) -> String {
        SegmentName::at(segment.timeline, self.begin(segment.number), self.0).to_string()
    }

    /// Parses the name of a segment, or of its `.partial` or `.backup` file. Returns `None` for a
    /// history file, or a number that is invalid at this size.
    pub fn segment(self, name: &WalName) -> Option<Segment> {
        let name = wal::segment_of(name.as_str())?;
        Some(Segment {
            timeline: name.timeline,
            number: self.number(name.start(self.0)?),
        })
    }
}

/// The lines of each timeline's history file, oldest first.
pub type Histories = BTreeMap<TimelineId, Vec<HistoryLine>>;

/// The part of a recovery path that is on one timeline.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TimelineSpan {
    /// The timeline.
    pub timeline: TimelineId,
    /// Where the next timeline forks. `None` for the last span.
    pub until: Option<Lsn>,
}

/// The timelines that recovery passes through to reach `timeline`. A timeline without a history
/// file is treated as having no ancestors.
pub fn path(histories: &Histories, timeline: TimelineId) -> Vec<TimelineSpan> {
    let lines = histories.get(&timeline).map_or(&[][..], Vec::as_slice);
    let before = lines.iter().map(|line| TimelineSpan {
        timeline: line.parent,
        until: Some(line.end),
    });
    let own = TimelineSpan {
        timeline,
        until: None,
    };
    before.chain([own]).collect()
}

/// Whether a timeline was used. One that was allocated but never promoted to has a placeholder
/// history that ends at 0/0.
pub fn was_used(lines: &[HistoryLine]) -> bool {
    lines.iter().all(|line| line.end != Lsn::ZERO)
}

/// Whether recovery at LSN `from` on timeline `on` can reach `timeline`.
pub fn reaches(histories: &Histories, on: TimelineId, from: Lsn, timeline: TimelineId) -> bool {
    path(histories, timeline)
        .iter()
        .any(|span| span.timeline == on && span.until.is_none_or(|end| end >= from))
}

/// The highest timeline that recovery at LSN `from` on timeline `on` can reach.
pub fn newest(histories: &Histories, on: TimelineId, from: Lsn) -> TimelineId {
    let mut known = histories.iter().rev();
    known
        .find(|(timeline, lines)| was_used(lines) && reaches(histories, on, from, **timeline))
        .map_or(on, |(timeline, _)| (*timeline).max(on))
}

/// The timeline from which recovery reads a segment: the newest on the path that starts in or
/// before it, as in PostgreSQL's `XLogFileReadAnyTLI`.
pub fn timeline_of(path: &[TimelineSpan], size: SegmentSize, number: u64) -> Option<TimelineId> {
    let mut first_segment = Some(0);
    let mut found = None;
    for span in path {
        if first_segment.is_some_and(|first_segment| first_segment <= number) {
            found = Some(span.timeline);
        }
        first_segment = span.until.map(|end| size.number(end));
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    fn line(parent: u32, end: u64) -> HistoryLine {
        HistoryLine {
            parent: TimelineId(parent),
            end: Lsn(end),
        }
    }

    #[test]
    fn a_segment_is_named_as_postgresql_names_it() {
        for (bytes, at, expected) in [
            (16 << 20, Lsn(0x16_B374_D848), "0000000200000016000000B3"),
            (1 << 20, Lsn(0x16_B374_D848), "000000020000001600000B37"),
            (1 << 30, Lsn(0x16_B374_D848), "000000020000001600000002"),
        ] {
            let size = SegmentSize::new(bytes).expect("a size");
            let segment = Segment {
                timeline: TimelineId(2),
                number: size.number(at),
            };
            assert_eq!(size.name(segment), expected);
            let name = WalName::parse(expected).expect("a name");
            assert_eq!(size.segment(&name), Some(segment));
        }
        assert_eq!(SegmentSize::new(3 << 20), None);
        let size = SegmentSize::new(16 << 20).expect("a size");
        for other in ["000000020000001600000100", "00000002.history"] {
            assert_eq!(size.segment(&WalName::parse(other).expect("a name")), None);
        }
    }

    #[test]
    fn fork_segment_is_read_from_the_new_timeline() {
        let size = SegmentSize::new(16 << 20).expect("a size");
        let fork = 5 * size.bytes() + 100;
        let histories: Histories = [
            (TimelineId(3), vec![line(1, fork)]),
            (TimelineId(4), vec![line(1, 0)]),
        ]
        .into();
        let path = path(&histories, TimelineId(3));
        let at = |number| timeline_of(&path, size, number);
        assert_eq!(at(4), Some(TimelineId(1)));
        assert_eq!(at(5), Some(TimelineId(3)));
        assert_eq!(at(9), Some(TimelineId(3)));
        assert_eq!(newest(&histories, TimelineId(1), Lsn(fork)), TimelineId(3));
        // After the fork, timeline 3 is no longer reachable.
        assert_eq!(
            newest(&histories, TimelineId(1), Lsn(fork + 1)),
            TimelineId(1)
        );
    }
}
