//! Generated WAL with every kind of boundary and damage. `tests/postgres` compares with recovery.

use std::fs;

use cluster_core::{Lsn, TimelineId};

use super::{Next, Segments, after, end_of_wal};

const PAGE: usize = 1024;
const SEGMENT: usize = 4 * PAGE;
const START: Lsn = Lsn(SEGMENT as u64);

/// WAL indexed by LSN. Segment 0 is unused, as in PostgreSQL.
struct Wal {
    bytes: Vec<u8>,
    previous: u64,
}

impl Wal {
    fn new() -> Wal {
        Wal {
            bytes: vec![0; SEGMENT],
            previous: 0,
        }
    }

    fn page_header(&mut self, flags: u16, remaining: usize) {
        let address = self.bytes.len();
        if !address.is_multiple_of(PAGE) {
            return;
        }
        self.bytes.extend(0xD110_u16.to_ne_bytes());
        self.bytes.extend(flags.to_ne_bytes());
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

    /// Appends a record whose body is not UTF-8, and returns its end.
    fn record(&mut self, info: u8, body_length: usize) -> Lsn {
        let body = vec![0xFC; body_length];
        let mut record = ((24 + body_length) as u32).to_ne_bytes().to_vec();
        record.extend([0; 4]);
        record.extend(self.previous.to_ne_bytes());
        record.extend([info, 0, 0, 0]);
        record.extend(crc32c::crc32c_append(crc32c::crc32c(&body), &record).to_ne_bytes());
        record.extend(body);
        self.page_header(0, 0);
        self.previous = self.bytes.len() as u64;
        for (written, byte) in record.iter().enumerate() {
            self.page_header(1, record.len() - written);
            self.bytes.push(*byte);
        }
        self.bytes.resize(self.bytes.len().next_multiple_of(8), 0);
        Lsn(self.bytes.len() as u64)
    }

    fn read(&self, from: Lsn, damage: impl FnOnce(&Segments)) -> Result<Option<Lsn>, String> {
        let directory = tempfile::tempdir().expect("a directory");
        let segments = Segments {
            directory: directory.path().to_owned(),
            timeline: TimelineId(1),
            size: SEGMENT as u64,
        };
        for (number, chunk) in self.bytes.chunks(SEGMENT).enumerate().skip(1) {
            let mut bytes = chunk.to_vec();
            bytes.resize(SEGMENT, 0);
            fs::write(segments.path(segment(number)), bytes).expect("a segment");
        }
        damage(&segments);
        end_of_wal(&segments, from).map_err(|error| error.to_string())
    }

    fn end(&self, from: Lsn) -> Option<Lsn> {
        self.read(from, |_| {}).expect("readable WAL")
    }
}

fn segment(number: usize) -> Lsn {
    Lsn((number * SEGMENT) as u64)
}

#[test]
fn records_may_cross_pages_and_segments_at_any_offset() {
    for length in (920..1000).chain(3920..4000) {
        let mut wal = Wal::new();
        let first = wal.record(0, length);
        assert_eq!(wal.end(START), Some(first), "{length}");
        let second = wal.record(0, 6000);
        assert_eq!(wal.end(START), Some(second), "{length}");
        assert_eq!(wal.end(first), Some(second), "{length}");
        // A page boundary alone does not show that a record ends there.
        let known = Some(second).filter(|end| !end.0.is_multiple_of(PAGE as u64));
        assert_eq!(wal.end(second), known, "{length}");
    }
}

#[test]
fn a_position_inside_the_last_record_is_not_an_end() {
    let mut wal = Wal::new();
    wal.record(0, 6000);
    assert_eq!(wal.end(segment(2)), None);
    let end = wal.record(0, 10);
    assert_eq!(wal.end(segment(2)), Some(end));
}

#[test]
fn a_torn_or_incomplete_last_record_does_not_count() {
    let mut wal = Wal::new();
    let end = wal.record(0, 100);
    wal.record(0, 6000);
    wal.bytes[2 * SEGMENT + 100] ^= 1;
    assert_eq!(wal.end(START), Some(end));
    wal.bytes.truncate(2 * SEGMENT);
    assert_eq!(wal.end(START), Some(end));
}

#[test]
fn a_record_is_torn_only_if_it_reaches_the_end_of_a_segment() {
    let expect = |wal: &Wal, end, next| {
        let check = |segments: &Segments| assert_eq!(after(segments, end).ok(), Some(next));
        wal.read(START, check).expect("readable WAL");
    };
    let mut wal = Wal::new();
    let (first, second) = (wal.record(0, 100), wal.record(0, 9000));
    expect(&wal, first, Next::Record);
    expect(&wal, second, Next::End);
    for (written, next) in [
        (2 * SEGMENT + PAGE, Next::TornRecord),
        (2 * SEGMENT, Next::TornRecord),
        (2 * SEGMENT - PAGE, Next::End),
    ] {
        wal.bytes.truncate(written);
        expect(&wal, first, next);
    }
}

#[test]
fn a_stale_record_with_a_valid_checksum_does_not_count() {
    let mut wal = Wal::new();
    let end = wal.record(0, 100);
    wal.previous = 8;
    wal.record(0, 100);
    assert_eq!(wal.end(START), Some(end));
}

/// A promotion fills the rest of the new timeline's first segment with copies of an earlier page.
#[test]
fn a_copy_of_an_earlier_record_does_not_count_as_the_first_one_read() {
    for (before, is_removed) in [(100, false), (SEGMENT, false), (SEGMENT, true)] {
        let mut wal = Wal::new();
        wal.record(0, 2 * PAGE);
        wal.record(0, before - 100);
        let earlier = wal.previous;
        wal.record(0, 100);
        let end = wal.record(0, PAGE);
        wal.previous = earlier;
        wal.record(0, 24);
        let found = wal.read(end, |segments| {
            if is_removed {
                fs::remove_file(segments.path(START)).expect("removed");
            }
            assert_eq!(after(segments, end).ok(), Some(Next::End));
        });
        assert_eq!(found, Ok(Some(end)), "{before} {is_removed}");
    }
}

#[test]
fn a_switch_ends_its_segment_and_recycled_segments_are_ignored() {
    let mut wal = Wal::new();
    wal.record(0x40, 0);
    let recycle = |segments: &Segments| {
        for number in [2, 3] {
            fs::copy(segments.path(START), segments.path(segment(number))).expect("a copy");
        }
    };
    assert_eq!(wal.read(START, recycle), Ok(Some(segment(2))));
}

#[test]
fn wal_continues_after_a_record_abandoned_by_crash_recovery() {
    let mut wal = Wal::new();
    wal.record(0, 100);
    let previous = wal.previous;
    wal.record(0, 2000);
    wal.bytes.truncate(SEGMENT + PAGE);
    wal.previous = previous;
    wal.page_header(8, 0);
    let end = wal.record(0xD0, 16);
    assert_eq!(wal.end(START), Some(end));

    // PostgreSQL 19 has another value for the flag.
    for page in [SEGMENT, SEGMENT + PAGE] {
        wal.bytes[page..page + 2].copy_from_slice(&0xD122_u16.to_ne_bytes());
    }
    wal.bytes[SEGMENT + PAGE + 2..][..2].copy_from_slice(&4_u16.to_ne_bytes());
    assert_eq!(wal.end(START), Some(end));
}

#[test]
fn a_missing_truncated_unreadable_or_corrupt_segment_is_an_error() {
    let mut wal = Wal::new();
    for _ in 0..40 {
        wal.record(0, 300);
    }
    let damages: [fn(&std::path::Path) -> std::io::Result<()>; 4] = [
        |path| fs::remove_file(path),
        |path| fs::write(path, &fs::read(path)?[..PAGE]),
        |path| fs::remove_file(path).and_then(|()| fs::create_dir(path)),
        |path| fs::write(path, [0; SEGMENT]),
    ];
    for damage in damages {
        for number in [1, 2] {
            let end = wal.read(START, |segments| {
                damage(&segments.path(segment(number))).expect("damaged");
            });
            assert!(end.is_err(), "{end:?}");
        }
    }
    wal.bytes[SEGMENT + 500] ^= 1;
    let error = wal.read(START, |_| {}).expect_err("a corrupt record");
    assert!(error.contains("WAL is damaged"), "{error}");
}

mod fuzz {
    use proptest::collection::vec;
    use proptest::prelude::any;
    use proptest::sample::Index;

    use super::{PAGE, SEGMENT, START, Wal};
    use crate::mutation::{bytes, check, overwrite};
    use crate::wal::archive::SegmentHeader;

    #[test]
    fn damaged_wal_ends_at_a_real_record_and_keeps_those_before_the_damage() {
        let lengths = vec(0..2000_usize, 1..8);
        let damage = vec((0..3_u8, any::<Index>(), 0..40_usize, any::<u8>()), 1..4);
        check(500, (lengths, damage), |(lengths, damage)| {
            let mut wal = Wal::new();
            let ends: Vec<_> = lengths
                .iter()
                .map(|length| wal.record(0, *length))
                .collect();
            assert_eq!(wal.end(START), ends.last().copied());
            let mut first_damaged = wal.bytes.len();
            for (target, index, offset, value) in damage {
                let anywhere = SEGMENT + index.index(wal.bytes.len() - SEGMENT);
                // A page header, a record header, or any byte.
                let at = match target {
                    0 => anywhere - anywhere % PAGE + offset,
                    1 => ends[index.index(ends.len())].0 as usize + offset % 24,
                    _ => anywhere,
                };
                let at = at.min(wal.bytes.len());
                overwrite(&mut wal.bytes, at, value);
                first_damaged = first_damaged.min(at);
            }
            if let Ok(end) = wal.read(START, |_| {}) {
                // A valid page without a valid record ends where reading began.
                let is_boundary = end.is_none_or(|end| end == START || ends.contains(&end));
                assert!(is_boundary, "{end:?}");
                let intact = ends.iter().rfind(|end| end.0 <= first_damaged as u64);
                assert!(end >= intact.copied(), "{end:?} is before {intact:?}");
            }
        });
    }

    #[test]
    fn a_segment_header_needs_all_its_fields() {
        let mut wal = Wal::new();
        wal.page_header(2, 0);
        let sample = wal.bytes.split_off(SEGMENT);
        let header = SegmentHeader::parse(&sample).expect("a valid sample");
        assert_eq!((header.begin, header.bytes), (START.0, SEGMENT as u32));
        check(1000, bytes(vec![sample]), |head| {
            assert!(SegmentHeader::parse(&head).is_none() || head.len() >= 36);
        });
    }
}
