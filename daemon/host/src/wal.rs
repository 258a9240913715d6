//! The names of the files in `pg_wal`. Source: `xlog_internal.h`.

use std::path::{Path, PathBuf};
use std::{fmt, io};

use cluster_core::{Lsn, TimelineId};

use crate::files;

/// The name of a WAL segment. Names sort by timeline and then by position.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SegmentName {
    /// The timeline.
    pub timeline: TimelineId,
    /// The high half of the LSN, and the segment's number within those 4 GiB. It orders segments
    /// without their size being known.
    pub position: (u32, u32),
}

impl SegmentName {
    /// `None` for any other file, including a `.partial` one.
    pub fn parse(name: &str) -> Option<SegmentName> {
        Some(SegmentName {
            timeline: TimelineId(field(name.get(..8)?)?),
            position: (field(name.get(8..16)?)?, field(name.get(16..)?)?),
        })
    }

    /// The segment that contains `lsn`.
    pub fn at(timeline: TimelineId, lsn: Lsn, segment_bytes: u64) -> SegmentName {
        let (high, low) = (lsn.0 >> 32, (lsn.0 & 0xFFFF_FFFF) / segment_bytes);
        let position = (high as u32, low as u32);
        SegmentName { timeline, position }
    }

    /// The LSN of the first byte. `None` if segments of this size cannot have this name.
    pub fn start(self, segment_bytes: u64) -> Option<Lsn> {
        let (high, low) = self.position;
        let offset = u64::from(low).checked_mul(segment_bytes)?;
        (offset < 1 << 32).then(|| Lsn((u64::from(high) << 32) + offset))
    }

    /// The segment's file in `directory`.
    pub fn path_in(self, directory: &Path) -> PathBuf {
        directory.join(self.to_string())
    }
}

impl fmt::Display for SegmentName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (high, low) = self.position;
        write!(f, "{:08X}{high:08X}{low:08X}", self.timeline.0)
    }
}

/// The segments in a directory, in order.
pub fn segments_in(directory: &Path) -> io::Result<Vec<SegmentName>> {
    let names = files::names(directory)?.into_iter();
    Ok(names.filter_map(|name| SegmentName::parse(&name)).collect())
}

/// The timeline of a history file, or `None` for any other name.
pub fn history_timeline(name: &str) -> Option<TimelineId> {
    field(name.strip_suffix(".history")?).map(TimelineId)
}

/// The segment that a segment file, its `.partial` file or a backup history file is named after.
pub fn segment_of(name: &str) -> Option<SegmentName> {
    let is_backup = |rest: &str| rest.strip_suffix(".backup").and_then(field).is_some();
    match name.split_once('.') {
        Some((stem, rest)) if rest == "partial" || is_backup(rest) => SegmentName::parse(stem),
        Some(_) | None => SegmentName::parse(name),
    }
}

/// The timeline of any file that PostgreSQL archives, or `None` for any other name.
pub fn timeline_of(name: &str) -> Option<TimelineId> {
    history_timeline(name).or_else(|| Some(segment_of(name)?.timeline))
}

/// Parses exactly eight upper-case hexadecimal digits.
fn field(digits: &str) -> Option<u32> {
    let is_digit = |byte| matches!(byte, b'0'..=b'9' | b'A'..=b'F');
    let is_valid = digits.len() == 8 && digits.bytes().all(is_digit);
    u32::from_str_radix(digits, 16).ok().filter(|_| is_valid)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_segment_is_named_as_postgres_names_it() {
        for (lsn, bytes, text) in [
            (0x300_0060, 16 << 20, "0000000A0000000000000003"),
            (0x300_0060, 4 << 20, "0000000A000000000000000C"),
            (0x1_0040_0000, 4 << 20, "0000000A0000000100000001"),
            (u64::MAX, 16 << 20, "0000000AFFFFFFFF000000FF"),
        ] {
            let name = SegmentName::at(TimelineId(10), Lsn(lsn), bytes);
            assert_eq!(name.to_string(), text);
            assert_eq!(SegmentName::parse(text), Some(name));
            assert_eq!(name.start(bytes), Some(Lsn(lsn - lsn % bytes)));
        }
        let name = SegmentName::parse("00000001FFFFFFFF00000100").unwrap();
        assert_eq!(name.start(16 << 20), None);
    }

    #[test]
    fn other_names_are_not_segments() {
        for name in [
            "00000003.history",
            "000000030000000000000002.partial",
            "00000003.history.bak.old",
            "0000000é000000000000002",
            "+00000030000000000000002",
            "0000000300000000000000020",
        ] {
            assert_eq!(SegmentName::parse(name), None, "{name}");
        }
    }
}
