//! Copies the WAL that makes a backup consistent into a tar stream while the scan runs, so that the
//! server need not retain it.

use std::fs::File;
use std::io::{self, Read, Write};
use std::os::unix::fs::FileExt;
use std::path::PathBuf;

use cluster_core::base::wal::timeline::parse_history;
use cluster_core::{Lsn, TimelineId};
use cluster_host::files::if_exists;
use tar::EntryType;

use super::messages::WalPosition;
use crate::Error;
use crate::blocks::{WalRange, tar_header};
use crate::format::lineage::{self, Histories, Segment, SegmentSize};
use crate::wal::database_copies::DatabaseCopies;
use crate::wal::wal_reader::Segments;

/// The offset of `xlp_pageaddr` in a WAL page.
const PAGE_ADDRESS: u64 = 8;

pub(super) struct OwnWal<W: Write> {
    archive: tar::Builder<W>,
    dir: PathBuf,
    size: SegmentSize,
    start: Lsn,
    /// The WAL from `start` to here has been copied.
    copied: WalPosition,
}

impl<W: Write> OwnWal<W> {
    pub fn new(to: W, dir: PathBuf, size: SegmentSize, start: Lsn) -> Self {
        let copied = WalPosition {
            timeline: TimelineId::FIRST,
            lsn: start,
        };
        OwnWal {
            archive: tar::Builder::new(to),
            dir,
            size,
            start,
            copied,
        }
    }

    /// Copies the next segment if it is complete, and returns its end.
    pub fn copy_finished(&mut self, valid: WalPosition) -> io::Result<Option<Lsn>> {
        if self.size.number(valid.lsn) <= self.size.number(self.copied.lsn) {
            return Ok(None);
        }
        self.copy_next(valid).map(|()| Some(self.copied.lsn))
    }

    /// Copies the rest up to `end`, and returns the ranges that the backup needs.
    pub fn finish(mut self, end: Lsn, valid: WalPosition) -> io::Result<(W, Vec<WalRange>)> {
        let valid = WalPosition {
            timeline: valid.timeline.max(self.copied.timeline),
            lsn: valid.lsn.max(end),
        };
        while self.copied.lsn < end {
            self.copy_next(valid)?;
        }
        for WalRange { timeline, .. } in self.ranges(self.copied.timeline, self.copied.lsn)? {
            if timeline != TimelineId::FIRST {
                let name = timeline.history_file();
                let text = std::fs::read(self.dir.join(&name))?;
                self.add(&name, text.len() as u64, text.as_slice())?;
                self.mark_archived(&name)?;
            }
        }
        let ranges = self.ranges(self.copied.timeline, end)?;
        Ok((self.archive.into_inner()?, ranges))
    }

    /// Lets `copies` read the server's WAL up to `valid`.
    pub fn check(&self, copies: &mut DatabaseCopies, valid: WalPosition) -> io::Result<()> {
        for range in self.ranges(valid.timeline.max(self.copied.timeline), valid.lsn)? {
            let segments = Segments {
                directory: self.dir.clone(),
                timeline: range.timeline,
                size: self.size.bytes(),
            };
            copies.read(&segments, range.end)?;
        }
        copies.require_unchanged().map_err(io::Error::other)
    }

    /// Oldest first. There are several if a standby changed timelines after its last restartpoint.
    fn ranges(&self, newest: TimelineId, until: Lsn) -> io::Result<Vec<WalRange>> {
        let mut histories = Histories::new();
        if newest != TimelineId::FIRST {
            let text = cluster_host::files::read_lossy(&self.dir.join(newest.history_file()))?;
            histories.insert(
                newest,
                parse_history(&text).ok_or(io::ErrorKind::InvalidData)?,
            );
        }
        let (mut ranges, mut start) = (Vec::new(), self.start);
        for span in lineage::path(&histories, newest) {
            let end = span.until.map_or(until, |fork| fork.min(until));
            if start < end {
                ranges.push(WalRange {
                    timeline: span.timeline,
                    start,
                    end,
                });
                start = end;
            }
        }
        Ok(ranges)
    }

    fn copy_next(&mut self, valid: WalPosition) -> io::Result<()> {
        let copied_on = |newest| {
            let ranges = self.ranges(newest, self.copied.lsn)?;
            io::Result::Ok(ranges.last().map(|range| range.timeline))
        };
        if copied_on(valid.timeline)? != copied_on(self.copied.timeline)? {
            return Err(lost(
                "the server has left the timeline that was copied".to_owned(),
            ));
        }
        let (size, number) = (self.size, self.size.number(self.copied.lsn));
        let (begin, lsn) = (size.begin(number), valid.lsn.min(size.begin(number + 1)));
        let mut ranges = self.ranges(valid.timeline, lsn)?;
        ranges.retain(|range| range.end > begin);
        let name = |timeline| size.name(Segment { timeline, number });
        // A timeline's first segment repeats its parent's WAL up to the fork. A standby that
        // restores from the archive has only that file.
        let source = name(ranges.last().map_or(valid.timeline, |range| range.timeline));
        let recycled = || lost(format!("segment {source} has been recycled"));
        for range in ranges {
            let file = if_exists(File::open(self.dir.join(&source)))?.ok_or_else(recycled)?;
            let bytes = range.end.0 - begin.0;
            // The rest of a recycled segment is old WAL.
            let content = (&file).take(bytes).chain(io::repeat(0));
            self.add(&name(range.timeline), size.bytes(), content)?;
            // `max_slot_wal_keep_size` can override the slot that retains the segment.
            let mut address = [0; 8];
            file.read_exact_at(&mut address, PAGE_ADDRESS)?;
            if u64::from_ne_bytes(address) != begin.0 || file.metadata()?.len() < bytes {
                return Err(recycled());
            }
            if bytes == size.bytes() {
                self.mark_archived(&name(range.timeline))?;
            }
        }
        self.copied = WalPosition { lsn, ..valid };
        Ok(())
    }

    fn mark_archived(&mut self, name: &str) -> io::Result<()> {
        self.add(&format!("archive_status/{name}.done"), 0, io::empty())
    }

    fn add(&mut self, name: &str, bytes: u64, content: impl Read) -> io::Result<()> {
        let mut header = tar_header(EntryType::Regular, 0o600, bytes);
        self.archive
            .append_data(&mut header, name, content.take(bytes))
    }
}

fn lost(cause: String) -> io::Error {
    io::Error::other(Error::WalLost(cause))
}

#[cfg(test)]
mod tests {
    use super::*;

    const MB: u64 = 1 << 20;

    fn at(timeline: u32, lsn: u64) -> WalPosition {
        WalPosition {
            timeline: TimelineId(timeline),
            lsn: Lsn(lsn),
        }
    }

    /// A backup from segment 1. Timeline 2 forks in segment 2, and timeline 3 in segment 1.
    fn backup() -> (tempfile::TempDir, OwnWal<Vec<u8>>) {
        let dir = tempfile::tempdir().unwrap();
        for (timeline, number, address) in [(1, 1, MB), (2, 2, 2 * MB), (2, 3, 3 * MB), (2, 4, 0)] {
            let mut content = vec![7; 1 << 20];
            content[8..16].copy_from_slice(&address.to_ne_bytes());
            std::fs::write(
                dir.path().join(format!("{timeline:08X}{number:016X}")),
                content,
            )
            .unwrap();
        }
        for (name, fork) in [
            ("00000002.history", "0/200100"),
            ("00000003.history", "0/100100"),
        ] {
            std::fs::write(dir.path().join(name), format!("1\t{fork}\treason\n")).unwrap();
        }
        let size = SegmentSize::new(MB).unwrap();
        let wal = OwnWal::new(Vec::new(), dir.path().to_owned(), size, Lsn(MB + 40));
        (dir, wal)
    }

    #[test]
    fn segments_are_copied_once_complete_and_across_a_timeline_switch() {
        let (dir, mut wal) = backup();
        assert_eq!(wal.copy_finished(at(1, 2 * MB - 1)).unwrap(), None);
        assert_eq!(wal.copy_finished(at(1, 2 * MB)).unwrap(), Some(Lsn(2 * MB)));
        std::fs::remove_file(dir.path().join("000000010000000000000001")).unwrap();
        let (tar, ranges) = wal.finish(Lsn(3 * MB + 50), at(2, 3 * MB + 60)).unwrap();
        let ends: Vec<_> = ranges.iter().map(|it| (it.timeline.0, it.end.0)).collect();
        assert_eq!(ends, [(1, 2 * MB + 256), (2, 3 * MB + 50)]);
        let copy = dir.path().join("copy");
        tar::Archive::new(tar.as_slice()).unpack(&copy).unwrap();
        assert!(copy.join("00000002.history").exists());
        for (timeline, number, valid) in [(1, 1, 1 << 20), (1, 2, 256), (2, 2, 1 << 20), (2, 3, 60)]
        {
            let content = std::fs::read(copy.join(format!("{timeline:08X}{number:016X}"))).unwrap();
            assert_eq!(content.iter().rposition(|byte| *byte == 7), Some(valid - 1));
        }
    }

    #[test]
    fn a_recycled_segment_or_an_abandoned_timeline_fails_the_copy() {
        for (valid, cause) in [
            (at(2, 5 * MB), "recycled"),
            (at(3, 3 * MB), "left the timeline"),
        ] {
            let (_dir, mut wal) = backup();
            wal.copy_finished(at(1, 2 * MB)).unwrap();
            let error = wal.finish(valid.lsn, valid).map(drop).unwrap_err();
            assert!(error.to_string().contains(cause), "{error}");
        }
    }
}
