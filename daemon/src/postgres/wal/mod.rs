//! Finds the end of WAL from page headers, record headers and checksums.
//!
//! WAL ends where recovery would end: before the first record that is incomplete or invalid. An I/O
//! error is never that end, and neither is an invalid record with a written segment after it.
//! The layout is that of `xlogrecord.h`, unchanged from PostgreSQL 13 to 18 on 64-bit hosts.

mod pages;
#[cfg(test)]
mod tests;

use std::io;

use cluster_core::model::Lsn;

pub(super) use pages::Segments;
use pages::{Pages, field};

/// Size of `XLogRecord`, and the offsets of its fields.
const RECORD_HEADER: usize = 24;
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
pub(super) fn end_of_wal(segments: &Segments, from: Lsn) -> io::Result<Option<Lsn>> {
    let Some(pages) = Pages::open(segments, from)? else {
        segments.require_none_written_after(from)?;
        return Ok(None);
    };
    let mut reader = Reader {
        position: from.0 - from.0 % pages.size(),
        previous: None,
        pages,
    };
    let mut end = None;
    if reader.skip_continuation()? {
        // The checksum of a skipped record is unknown, but the caller knows WAL up to `from`.
        end = (reader.position == from.0).then_some(from);
        while reader.read_record()? {
            end = Some(Lsn(reader.position));
        }
    }
    segments.require_none_written_after(Lsn(reader.position))?;
    Ok(end.filter(|end| *end >= from))
}

struct Reader<'a> {
    pages: Pages<'a>,
    /// The next byte to read.
    position: u64,
    /// Where the last valid record starts.
    previous: Option<u64>,
}

impl Reader<'_> {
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

    /// Moves past the next record. False if it is missing, incomplete or invalid.
    fn read_record(&mut self) -> io::Result<bool> {
        let mut record = Record::default();
        while let Some(page) = self.pages.read(self.position)? {
            if page.overwrites_continuation {
                record = Record::default();
            }
            if page.continued != record.remaining() {
                return Ok(false);
            }
            if record.length == 0 {
                record.start = page.position;
                record.length = u32::from_ne_bytes(field(page.data, 0)) as usize;
                if record.length < RECORD_HEADER {
                    return Ok(false);
                }
            }
            self.position = page.position + record.append(page.data) as u64;
            if record.remaining() == 0 {
                return Ok(self.accept(&record));
            }
        }
        Ok(false)
    }

    fn accept(&mut self, record: &Record) -> bool {
        let header = &record.header;
        let link = u64::from_ne_bytes(field(header, XL_PREV));
        let is_linked = self
            .previous
            .map_or(link < record.start, |previous| link == previous);
        let crc = crc32c::crc32c_append(record.body_crc, &header[..XL_CRC]);
        if !is_linked || crc != u32::from_ne_bytes(field(header, XL_CRC)) {
            return false;
        }
        let alignment = if (header[XL_RMID], header[XL_INFO] & 0xF0) == XLOG_SWITCH {
            self.pages.segment_size()
        } else {
            ALIGNMENT
        };
        self.position = self.position.next_multiple_of(alignment);
        self.previous = Some(record.start);
        true
    }
}

/// A record being read. Its body may be a gigabyte long, so only the checksum is kept.
#[derive(Default)]
struct Record {
    start: u64,
    length: usize,
    read: usize,
    header: [u8; RECORD_HEADER],
    body_crc: u32,
}

impl Record {
    fn remaining(&self) -> usize {
        self.length - self.read
    }

    /// Consumes the bytes that belong to this record and returns their number.
    fn append(&mut self, data: &[u8]) -> usize {
        let data = &data[..data.len().min(self.remaining())];
        let unfilled = &mut self.header[self.read.min(RECORD_HEADER)..];
        let (header, body) = data.split_at(unfilled.len().min(data.len()));
        unfilled[..header.len()].copy_from_slice(header);
        self.body_crc = crc32c::crc32c_append(self.body_crc, body);
        self.read += data.len();
        data.len()
    }
}
