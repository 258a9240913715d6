//! Reads WAL records, validating page headers, record headers and checksums.
//!
//! WAL ends where recovery would end: before the first record that is incomplete or invalid. An I/O
//! error is never that end, and neither is an invalid record with a written segment after it.
//! The layout is that of `xlogrecord.h`, unchanged from PostgreSQL 13 to 19 on 64-bit hosts.

pub(crate) mod body;
mod pages;
#[cfg(test)]
mod tests;

use std::io;
use std::ops::Range;

use cluster_core::Lsn;
use cluster_host::files::if_exists;

pub use pages::Segments;
use pages::{Fetch, Pages, field};

/// Size of `XLogRecord`, and the offsets of its fields.
const RECORD_HEADER: usize = 24;
const XL_XID: usize = 4;
const XL_PREV: usize = 8;
const XL_INFO: usize = 16;
const XL_RMID: usize = 17;
const XL_CRC: usize = 20;
/// Resource manager and type of the record that ends a segment early.
const XLOG_SWITCH: (u8, u8) = (0, 0x40);
/// Records start at multiples of this.
const ALIGNMENT: u64 = 8;

/// The end of the last valid record, reading from the page that contains `from`.
///
/// `None` if no record is known to end at or after `from`. That includes WAL that ends exactly at
/// `from`, if that is a page boundary.
pub fn end_of_wal(segments: &Segments, from: Lsn) -> io::Result<Option<Lsn>> {
    let Some(pages) = Pages::open(segments, from, &|_| Ok(()))? else {
        segments.require_none_written_after(from)?;
        return Ok(None);
    };
    let mut reader = Reader {
        position: from.0 - from.0 % pages.size(),
        previous: None,
        keeps_body: |_, _| false,
        pages,
    };
    let mut end = None;
    if reader.skip_continuation()? {
        // The checksum of a skipped record is unknown, but the caller knows WAL up to `from`.
        end = (reader.position == from.0).then_some(from);
        let mut record = reader.read_first_record(segments)?;
        while record.is_some() {
            end = Some(Lsn(reader.position));
            record = reader.read_record()?;
        }
    }
    segments.require_none_written_after(Lsn(reader.position))?;
    Ok(end.filter(|end| *end >= from))
}

/// What the files contain after a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Next {
    /// Another valid record.
    Record,
    /// An incomplete record that is written at least to the end of its first segment.
    TornRecord,
    /// Nothing that recovery would replay or wait for.
    End,
}

/// What follows the record that ends at `end`.
pub fn after(segments: &Segments, end: Lsn) -> io::Result<Next> {
    let Some(mut reader) = Reader::at(segments, end.0)? else {
        return Ok(Next::End);
    };
    // A record left in a recycled segment is a segment or more older, and its predecessor may be gone.
    let is_current = |record: &Record| record.start - record.link() <= segments.size;
    Ok(match reader.read_first_record(segments)? {
        Some(record) if is_current(&record) => Next::Record,
        None if reader.position / segments.size > end.0 / segments.size => Next::TornRecord,
        Some(_) | None => Next::End,
    })
}

/// Visits the records that start in segment `number`, which must be in the directory. `fetch` is
/// called when the last one continues in later segments. Returns whether WAL is valid to the end of
/// the segment.
pub(crate) fn visit_segment(
    segments: &Segments,
    number: u64,
    fetch: Fetch<'_>,
    keeps_body: fn(u8, u8) -> bool,
    visit: &mut dyn FnMut(&Record) -> io::Result<()>,
) -> io::Result<bool> {
    let range = number * segments.size..(number + 1) * segments.size;
    visit_range(segments, range, fetch, keeps_body, visit)
}

/// Like [`visit_segment`], for the records that start in `range`. It must begin at a page boundary.
pub(crate) fn visit_range(
    segments: &Segments,
    range: Range<u64>,
    fetch: Fetch<'_>,
    keeps_body: fn(u8, u8) -> bool,
    visit: &mut dyn FnMut(&Record) -> io::Result<()>,
) -> io::Result<bool> {
    let (begin, end) = (range.start, range.end);
    let Some(pages) = Pages::open(segments, Lsn(begin), fetch)? else {
        return Ok(false);
    };
    let mut reader = Reader {
        pages,
        keeps_body,
        position: begin,
        previous: None,
    };
    if reader.skip_continuation()? {
        while reader.position < end
            && let Some(record) = reader.read_record()?
            && record.start < end
        {
            visit(&record)?;
        }
    }
    Ok(reader.position >= end)
}

/// Visits the complete records in `range`, which must begin at a record. Returns where the next one
/// begins.
pub(crate) fn visit_records(
    segments: &Segments,
    range: Range<u64>,
    visit: &mut dyn FnMut(&Record),
) -> io::Result<u64> {
    let mut next = range.start;
    if let Some(mut reader) = Reader::at(segments, next)? {
        while next < range.end
            && let Some(record) = reader.read_record()?
        {
            visit(&record);
            next = record.end;
        }
    }
    Ok(next)
}

struct Reader<'a> {
    /// Selects, by resource manager and type, the records whose body is kept.
    keeps_body: fn(u8, u8) -> bool,
    pages: Pages<'a>,
    /// The next byte to read.
    position: u64,
    /// Where the last valid record starts.
    previous: Option<u64>,
}

/// Where the record that starts at `link` ends, which must be in the segment of `expected` if it starts
/// in one that is gone. `None` if that cannot be read.
fn end_of_record(segments: &Segments, link: u64, expected: u64) -> Option<u64> {
    if let Some(mut reader) = Reader::at(segments, link).ok()? {
        return Some(reader.read_record().ok()??.end);
    }
    let mut reader = Reader::at(segments, expected - expected % segments.size).ok()??;
    reader.skip_continuation().ok()?.then_some(reader.position)
}

impl<'a> Reader<'a> {
    /// `None` if the segment of `position` is missing or not written.
    fn at(segments: &'a Segments, position: u64) -> io::Result<Option<Reader<'a>>> {
        let pages = if_exists(Pages::open(segments, Lsn(position), &|_| Ok(())))?;
        Ok(pages.flatten().map(|pages| Reader {
            position,
            previous: None,
            keeps_body: |_, _| false,
            pages,
        }))
    }

    /// Like [`Self::read_record`], but verifies the link to a previous record that was not read.
    ///
    /// A WAL receiver writes partial pages, and the rest of a page can hold valid records from another
    /// position: in a recycled segment, and in the first one of a timeline, which a promotion pads
    /// with copies of one page.
    fn read_first_record(&mut self, segments: &Segments) -> io::Result<Option<Record>> {
        let start = self.position;
        let Some(record) = self.read_record()? else {
            return Ok(None);
        };
        let is_stale = !start.is_multiple_of(self.pages.size())
            && end_of_record(segments, record.link(), start).is_some_and(|end| end != start);
        if is_stale {
            self.position = start;
        }
        Ok((!is_stale).then_some(record))
    }

    /// Moves past the rest of a record that started on an earlier page. False if WAL ends in it.
    fn skip_continuation(&mut self) -> io::Result<bool> {
        while let Some(page) = self.pages.read(self.position)? {
            if page.continued == 0 {
                return Ok(true);
            }
            let length = page.continued.min(page.data.len());
            self.position = (page.position + length as u64).next_multiple_of(ALIGNMENT);
            if length == page.continued {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// The next record. `None` if it is missing, incomplete or invalid.
    fn read_record(&mut self) -> io::Result<Option<Record>> {
        let mut record = Record::default();
        while let Some(page) = self.pages.read(self.position)? {
            if page.overwrites_continuation {
                record = Record::default();
            }
            if page.continued != record.remaining() {
                return Ok(None);
            }
            if record.length == 0 {
                record.start = page.position;
                record.length = u32::from_ne_bytes(field(page.data, 0)) as usize;
                if record.length < RECORD_HEADER {
                    return Ok(None);
                }
            }
            self.position = page.position + record.append(page.data, self.keeps_body) as u64;
            if record.remaining() == 0 {
                let is_valid = self.accept(&record);
                record.end = self.position;
                return Ok(is_valid.then_some(record));
            }
        }
        Ok(None)
    }

    fn accept(&mut self, record: &Record) -> bool {
        let header = &record.header;
        let link = record.link();
        let is_linked = self
            .previous
            .map_or(link < record.start, |previous| link == previous);
        let crc = crc32c::crc32c_append(record.body_crc, &header[..XL_CRC]);
        if !is_linked || crc != u32::from_ne_bytes(field(header, XL_CRC)) {
            return false;
        }
        let alignment = if record.kind() == XLOG_SWITCH {
            self.pages.segment_size()
        } else {
            ALIGNMENT
        };
        self.position = self.position.next_multiple_of(alignment);
        self.previous = Some(record.start);
        true
    }
}

/// A WAL record.
#[derive(Default)]
pub(crate) struct Record {
    pub start: u64,
    /// The replay position after this record.
    pub end: u64,
    /// Empty unless it was requested, because it may be a gigabyte long.
    pub body: Vec<u8>,
    /// The start of the body, padded with zeros. It includes the first block reference.
    pub head: [u8; 32],
    length: usize,
    read: usize,
    header: [u8; RECORD_HEADER],
    body_crc: u32,
}

impl Record {
    /// The resource manager and the record type.
    pub fn kind(&self) -> (u8, u8) {
        (self.header[XL_RMID], self.header[XL_INFO] & 0xF0)
    }

    pub fn xid(&self) -> u32 {
        u32::from_ne_bytes(field(&self.header, XL_XID))
    }

    /// Where the previous record starts.
    fn link(&self) -> u64 {
        u64::from_ne_bytes(field(&self.header, XL_PREV))
    }

    fn remaining(&self) -> usize {
        self.length - self.read
    }

    /// Consumes the bytes that belong to this record and returns their number.
    fn append(&mut self, data: &[u8], keeps_body: fn(u8, u8) -> bool) -> usize {
        let data = &data[..data.len().min(self.remaining())];
        let unfilled = &mut self.header[self.read.min(RECORD_HEADER)..];
        let (header, body) = data.split_at(unfilled.len().min(data.len()));
        unfilled[..header.len()].copy_from_slice(header);
        self.body_crc = crc32c::crc32c_append(self.body_crc, body);
        if let Some(unfilled) = self.head.get_mut(self.read.saturating_sub(RECORD_HEADER)..) {
            let length = unfilled.len().min(body.len());
            unfilled[..length].copy_from_slice(&body[..length]);
        }
        let (manager, kind) = self.kind();
        if keeps_body(manager, kind) {
            self.body.extend_from_slice(body);
        }
        self.read += data.len();
        data.len()
    }
}
