//! Finds the last commit in a standby's `pg_wal` by reading backward from its replay position.

use std::io::{self, ErrorKind};
use std::path::PathBuf;

use cluster_core::Lsn;

use super::events;
use crate::format::lineage;
use crate::format::lineage::{SegmentSize, TimelineSpan};
use crate::wal::wal_reader;
use crate::wal::wal_reader::{Record, Segments};

/// The size of the first range that is read; each further one is twice as long. It is a multiple of
/// every WAL page size.
const FIRST_RANGE: u64 = 64 << 10;
/// The search gives up after this much WAL without a commit.
const SEARCH_LIMIT: u64 = 256 << 20;

/// The WAL files of a server.
pub struct LocalWal {
    /// Its `pg_wal` directory.
    pub directory: PathBuf,
    /// Its `wal_segment_size`.
    pub size: SegmentSize,
    /// The timelines that lead to its current one.
    pub path: Vec<TimelineSpan>,
}

impl LocalWal {
    /// The time of the last commit that ends at or before `until`, in Unix milliseconds. `None` if
    /// the search reaches `since`, a removed segment or its limit first.
    ///
    /// # Errors
    /// A segment could not be read.
    pub fn last_commit(&self, since: Lsn, until: Lsn) -> io::Result<Option<u64>> {
        let floor = since.0.max(until.0.saturating_sub(SEARCH_LIMIT));
        let (mut end, mut length) = (until.0, FIRST_RANGE);
        while end > floor {
            let number = self.size.number(Lsn(end - 1));
            let Some(timeline) = lineage::timeline_of(&self.path, self.size, number) else {
                break;
            };
            let segments = Segments {
                directory: self.directory.clone(),
                timeline,
                size: self.size.bytes(),
            };
            let begin = end.saturating_sub(length).max(floor);
            let begin = (begin - begin % FIRST_RANGE).max(self.size.begin(number).0);
            let mut found = None;
            let mut visit = |record: &Record| -> io::Result<()> {
                let time = events::commit_time(record).filter(|_| record.end <= until.0);
                found = found.max(time.and_then(|time| u64::try_from(time.as_millisecond()).ok()));
                Ok(())
            };
            let (range, keeps_body) = (begin..end, events::needs_body);
            match wal_reader::visit_range(&segments, range, &|_| Ok(()), keeps_body, &mut visit) {
                Err(error) if error.kind() == ErrorKind::NotFound => break,
                Err(error) => return Err(error),
                Ok(_) if found.is_some() => return Ok(found),
                Ok(_) => (end, length) = (begin, length.saturating_mul(2)),
            }
        }
        Ok(None)
    }
}

#[cfg(test)]
pub(super) mod tests {
    use cluster_core::TimelineId;

    use super::*;

    const PAGE: usize = 8192;
    pub const SEGMENT: usize = 1 << 20;
    pub const COMMIT: u8 = 0x00;
    const ABORT: u8 = 0x20;
    /// 2000-01-01 in Unix milliseconds.
    const EPOCH: u64 = 946_684_800_000;

    /// WAL indexed by LSN, from segment 1 on.
    pub struct Wal {
        pub bytes: Vec<u8>,
        pub previous: u64,
    }

    impl Wal {
        fn page_header(&mut self, remaining: usize) {
            let address = self.bytes.len();
            if !address.is_multiple_of(PAGE) {
                return;
            }
            self.bytes.extend(0xD110_u16.to_ne_bytes());
            self.bytes.extend(u16::from(remaining > 0).to_ne_bytes());
            self.bytes.extend(1_u32.to_ne_bytes());
            self.bytes.extend((address as u64).to_ne_bytes());
            self.bytes.extend((remaining as u32).to_ne_bytes());
            self.bytes.extend([0; 4]);
            if address.is_multiple_of(SEGMENT) {
                self.bytes.extend([7; 8]);
                self.bytes.extend((SEGMENT as u32).to_ne_bytes());
                self.bytes.extend((PAGE as u32).to_ne_bytes());
            }
        }

        /// Appends the end of a transaction, `ms` after PostgreSQL's epoch, and returns its end.
        pub fn transaction(&mut self, info: u8, ms: u64) -> Lsn {
            let mut body = vec![255, 8];
            body.extend((ms * 1000 + 999).to_ne_bytes());
            let mut record = (24 + body.len() as u32).to_ne_bytes().to_vec();
            record.extend([0; 4]);
            record.extend(self.previous.to_ne_bytes());
            record.extend([info, 1, 0, 0]);
            record.extend(crc32c::crc32c_append(crc32c::crc32c(&body), &record).to_ne_bytes());
            record.extend(body);
            self.page_header(0);
            self.previous = self.bytes.len() as u64;
            for (written, byte) in record.iter().enumerate() {
                self.page_header(record.len() - written);
                self.bytes.push(*byte);
            }
            self.bytes.resize(self.bytes.len().next_multiple_of(8), 0);
            Lsn(self.bytes.len() as u64)
        }
    }

    #[test]
    fn rollbacks_and_commits_that_are_not_replayed_do_not_count() {
        let mut wal = Wal {
            bytes: vec![0; SEGMENT],
            previous: 0,
        };
        wal.transaction(COMMIT, 1);
        let committed = wal.transaction(COMMIT, 2);
        let mut replayed = committed;
        while wal.bytes.len() < 2 * SEGMENT + SEGMENT / 4 {
            replayed = wal.transaction(ABORT, 3);
        }
        let received = wal.transaction(COMMIT, 4);

        let directory = tempfile::tempdir().expect("a directory");
        let file = |number: usize| directory.path().join(format!("00000001{number:016X}"));
        for (number, chunk) in wal.bytes.chunks(SEGMENT).enumerate().skip(1) {
            let mut bytes = chunk.to_vec();
            bytes.resize(SEGMENT, 0);
            std::fs::write(file(number), bytes).expect("a segment");
        }
        let local = LocalWal {
            directory: directory.path().to_owned(),
            size: SegmentSize::new(SEGMENT as u64).expect("a size"),
            path: lineage::path(&lineage::Histories::new(), TimelineId(1)),
        };
        let last = |since, until| local.last_commit(since, until).expect("readable WAL");
        assert_eq!(last(Lsn::ZERO, replayed), Some(EPOCH + 2));
        assert_eq!(last(replayed, received), Some(EPOCH + 4));
        std::fs::remove_file(file(1)).expect("removed");
        assert_eq!(last(Lsn::ZERO, replayed), None);
    }
}
