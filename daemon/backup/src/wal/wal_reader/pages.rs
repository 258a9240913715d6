//! WAL segment files and their pages, as laid out in `xlog_internal.h`.

use std::fs::File;
use std::io::{self, ErrorKind};
use std::os::unix::fs::FileExt;
use std::path::PathBuf;

use cluster_core::{Lsn, TimelineId};
use cluster_host::formats::Formats;
use cluster_host::wal::{SegmentName, segments_in};

/// Sizes of a page header. The first page of a segment has the long one.
const SHORT_HEADER: usize = 24;
const LONG_HEADER: usize = 40;
/// Offsets of its fields.
const XLP_INFO: usize = 2;
const XLP_PAGEADDR: usize = 8;
const XLP_REM_LEN: usize = 16;
const XLP_SEG_SIZE: usize = 32;
const XLP_XLOG_BLCKSZ: usize = 36;
/// Flags in `xlp_info`.
const FIRST_IS_CONTRECORD: u16 = 1;
const ALL_FLAGS: u16 = 0xF;

/// The segment files of one timeline.
pub struct Segments {
    /// The directory that holds them.
    pub directory: PathBuf,
    /// The timeline in their names.
    pub timeline: TimelineId,
    /// `wal_segment_size`, in bytes.
    pub size: u64,
}

impl Segments {
    /// The file that contains `position`.
    pub fn path(&self, position: Lsn) -> PathBuf {
        self.name(position).path_in(&self.directory)
    }

    fn name(&self, position: Lsn) -> SegmentName {
        SegmentName::at(self.timeline, position, self.size)
    }

    fn error(&self, position: Lsn, error: &io::Error) -> io::Error {
        let name = self.name(position);
        io::Error::new(error.kind(), format!("WAL segment {name}: {error}"))
    }

    /// Fails if the next file after the one of `position` contains WAL. PostgreSQL flushes a
    /// segment before it writes the next one, so a crash cannot explain an end at `position`.
    pub(super) fn require_none_written_after(&self, position: Lsn) -> io::Result<()> {
        let own = self.name(position);
        let mut all = segments_in(&self.directory)?.into_iter();
        let Some(next) = all.find(|name| name.timeline == own.timeline && *name > own) else {
            return Ok(());
        };
        let mut header = [0; SHORT_HEADER];
        File::open(next.path_in(&self.directory))?.read_exact_at(&mut header, 0)?;
        if self.name(Lsn(page_address(&header))) != next {
            return Ok(());
        }
        let message = format!("WAL is damaged or missing at {position}, and continues in {next}");
        Err(io::Error::new(ErrorKind::InvalidData, message))
    }
}

/// The rest of a page.
pub(super) struct Page<'a> {
    /// Where `data` starts: after the header, if the page was read from its start.
    pub position: u64,
    pub data: &'a [u8],
    /// At the start of a page: how many bytes remain of a record from the previous page.
    pub continued: usize,
    /// At the start of a page: crash recovery abandoned the record from the previous page.
    pub overwrites_continuation: bool,
}

/// Puts the segment with this number into the directory, if it exists.
pub(crate) type Fetch<'a> = &'a dyn Fn(u64) -> io::Result<()>;

/// Reads pages in ascending order.
pub(super) struct Pages<'a> {
    segments: &'a Segments,
    fetch: Fetch<'a>,
    magic: [u8; 2],
    overwrite_flag: u16,
    file: File,
    file_number: u64,
    buffer: Vec<u8>,
    buffered: Option<u64>,
}

impl<'a> Pages<'a> {
    /// Opens the segment of `position`. `None` if it is preallocated or recycled, and not written.
    pub fn open(
        segments: &'a Segments,
        position: Lsn,
        fetch: Fetch<'a>,
    ) -> io::Result<Option<Pages<'a>>> {
        let named = |error| segments.error(position, &error);
        let file = File::open(segments.path(position)).map_err(named)?;
        let mut header = [0; LONG_HEADER];
        file.read_exact_at(&mut header, 0).map_err(named)?;
        let file_number = position.0 / segments.size;
        if page_address(&header) != file_number * segments.size {
            return Ok(None);
        }
        let segment_size = u32::from_ne_bytes(field(&header, XLP_SEG_SIZE));
        let page_size = u32::from_ne_bytes(field(&header, XLP_XLOG_BLCKSZ));
        if u64::from(segment_size) != segments.size
            || !page_size.is_power_of_two()
            || !(1024..=65536).contains(&page_size)
        {
            return Err(named(io::Error::other("invalid segment header")));
        }
        Ok(Some(Pages {
            segments,
            fetch,
            magic: field(&header, 0),
            overwrite_flag: Formats::of_wal(u16::from_ne_bytes(field(&header, 0))).overwrite_flag,
            file,
            file_number,
            buffer: vec![0; page_size as usize],
            buffered: None,
        }))
    }

    pub fn size(&self) -> u64 {
        self.buffer.len() as u64
    }

    pub fn segment_size(&self) -> u64 {
        self.segments.size
    }

    /// The page from `position` to its end. `None` if it has not been written.
    pub fn read(&mut self, position: u64) -> io::Result<Option<Page<'_>>> {
        let address = position - position % self.size();
        if self.buffered != Some(address) {
            match self.load(address) {
                Ok(()) => self.buffered = Some(address),
                Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
                Err(error) => return Err(self.segments.error(Lsn(address), &error)),
            }
        }
        let page = &self.buffer;
        if page_address(page) != address {
            return Ok(None);
        }
        let flags = u16::from_ne_bytes(field(page, XLP_INFO));
        if field(page, 0) != self.magic || flags & !ALL_FLAGS != 0 {
            let message = format!("invalid WAL page header at {}", Lsn(address));
            return Err(io::Error::new(ErrorKind::InvalidData, message));
        }
        let (offset, flags) = match position - address {
            0 if address.is_multiple_of(self.segments.size) => (LONG_HEADER, flags),
            0 => (SHORT_HEADER, flags),
            offset => (offset as usize, 0),
        };
        Ok(Some(Page {
            position: address + offset as u64,
            data: &page[offset..],
            continued: match flags & FIRST_IS_CONTRECORD {
                0 => 0,
                _ => u32::from_ne_bytes(field(page, XLP_REM_LEN)) as usize,
            },
            overwrites_continuation: flags & self.overwrite_flag != 0,
        }))
    }

    fn load(&mut self, address: u64) -> io::Result<()> {
        let size = self.segments.size;
        if address / size != self.file_number {
            (self.fetch)(address / size)?;
            self.file = File::open(self.segments.path(Lsn(address)))?;
            self.file_number = address / size;
        }
        self.file.read_exact_at(&mut self.buffer, address % size)
    }
}

fn page_address(header: &[u8]) -> u64 {
    u64::from_ne_bytes(field(header, XLP_PAGEADDR))
}

/// The `N` bytes at `offset`.
pub(super) fn field<const N: usize>(bytes: &[u8], offset: usize) -> [u8; N] {
    let mut field = [0; N];
    field.copy_from_slice(&bytes[offset..offset + N]);
    field
}
