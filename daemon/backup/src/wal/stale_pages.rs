//! Reads a WAL segment with zeros in place of the pages that are left from a recycled one.
//!
//! After a WAL switch, a standby can send the rest of the segment before it has received it. A
//! cascading standby then has old pages where the primary has zeros. Recovery never reads them, but
//! the archive would have two contents for one segment.

use std::io::{self, Cursor, Read};

use super::archive::SegmentHeader;

/// The size of `XLogPageHeaderData`, and the offsets of its fields.
const PAGE_HEADER: usize = 24;
const XLP_MAGIC: usize = 2;
const XLP_PAGEADDR: usize = 8;
/// The offset of `xlp_xlog_blcksz` in the header of a segment.
const XLP_BLCKSZ: usize = 36;

/// A reader that passes any other kind of file through unchanged.
pub(super) struct WithoutStalePages<R> {
    file: R,
    page: Cursor<Vec<u8>>,
    segment: Option<Segment>,
}

struct Segment {
    magic: Vec<u8>,
    begin: u64,
    page_bytes: u64,
}

impl Segment {
    fn parse(head: &[u8]) -> Option<Segment> {
        let header = SegmentHeader::parse(head)?;
        let page_bytes = u32::from_le_bytes(*head.get(XLP_BLCKSZ..)?.first_chunk()?);
        let is_valid = page_bytes.is_power_of_two() && (1 << 10..=1 << 16).contains(&page_bytes);
        is_valid.then(|| Segment {
            magic: head[..XLP_MAGIC].to_vec(),
            begin: header.begin,
            page_bytes: page_bytes.into(),
        })
    }

    /// Whether the page was never written, or belongs to an earlier segment. A damaged one is kept.
    fn is_stale(&self, page: &[u8]) -> bool {
        let Some(header) = page.first_chunk::<PAGE_HEADER>() else {
            return false;
        };
        let address = header[XLP_PAGEADDR..].first_chunk().copied();
        let is_earlier = address.is_some_and(|it| u64::from_le_bytes(it) < self.begin);
        *header == [0; PAGE_HEADER] || header.starts_with(&self.magic) && is_earlier
    }
}

impl<R: Read> WithoutStalePages<R> {
    pub fn new(mut file: R) -> io::Result<WithoutStalePages<R>> {
        let (mut page, head) = (Vec::new(), SegmentHeader::BYTES as u64);
        file.by_ref().take(head).read_to_end(&mut page)?;
        let segment = Segment::parse(&page);
        let rest = segment.as_ref().map_or(0, |it| it.page_bytes - head);
        file.by_ref().take(rest).read_to_end(&mut page)?;
        Ok(WithoutStalePages {
            file,
            page: Cursor::new(page),
            segment,
        })
    }
}

impl<R: Read> Read for WithoutStalePages<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.page.position() < self.page.get_ref().len() as u64 {
            return self.page.read(buffer);
        }
        let Some(segment) = &self.segment else {
            return self.file.read(buffer);
        };
        self.page.set_position(0);
        let page = self.page.get_mut();
        page.clear();
        let mut next = self.file.by_ref().take(segment.page_bytes);
        next.read_to_end(page)?;
        if segment.is_stale(page) {
            *page = vec![0; page.len()];
        }
        self.page.read(buffer)
    }
}
