//! Finds a database that was copied during a backup, and that replay would copy differently.
//!
//! `CREATE DATABASE` with the strategy `FILE_COPY` and `ALTER DATABASE SET TABLESPACE` log only the
//! two directories. Replay copies the files that the backup has, so the result is right only if the
//! source did not change before the backup ended. See the caveats in "Continuous Archiving and
//! Point-in-Time Recovery" in the PostgreSQL manual.

use std::collections::BTreeSet;
use std::io;
use std::ops::Range;
use std::path::Path;

use cluster_core::Lsn;
use cluster_host::wal::segments_in;

use super::wal_reader::body::{first_block, main_data, u32_at};
use super::wal_reader::{Record, Segments, visit_records};
use crate::Error;

/// `RM_DBASE_ID`. Each of its records begins with the OID of a database.
const DATABASE: u8 = 4;
const FILE_COPY: (u8, u8) = (DATABASE, 0x00);
/// The offset of `src_db_id` in that record.
const SOURCE: usize = 8;
/// `XLOG_FPI_FOR_HINT`, which changes no row.
const HINT: (u8, u8) = (0, 0xA0);

/// Reads the WAL of one backup, from its start.
pub struct DatabaseCopies {
    next: Lsn,
    sources: BTreeSet<u32>,
    changed: Option<u32>,
}

/// Checks the WAL of a finished backup, whose segments are in `directory`.
///
/// # Errors
/// [`Error::DatabaseCopied`], or the WAL could not be read.
pub fn check_directory(directory: &Path, wal: Range<Lsn>) -> Result<(), Error> {
    let (failed, mut copies) = (
        Error::file("read the WAL in", directory),
        DatabaseCopies::new(wal.start),
    );
    let mut names = segments_in(directory).map_err(&failed)?;
    names.dedup_by_key(|name| name.timeline);
    for name in names {
        let size = name.path_in(directory).metadata().map_err(&failed)?.len();
        let segments = Segments {
            directory: directory.to_owned(),
            timeline: name.timeline,
            size,
        };
        copies.read(&segments, wal.end).map_err(&failed)?;
    }
    copies.require_unchanged()
}

/// The same for the `pg_wal.tar` of `pg_basebackup`, which is unpacked beside it meanwhile.
///
/// # Errors
/// See [`check_directory`].
pub fn check_archive(file: &Path, wal: Range<Lsn>) -> Result<(), Error> {
    let unpack = || {
        let directory = tempfile::tempdir_in(file.with_file_name(""))?;
        tar::Archive::new(std::fs::File::open(file)?).unpack(&directory)?;
        Ok(directory)
    };
    check_directory(unpack().map_err(Error::file("unpack", file))?.path(), wal)
}

impl DatabaseCopies {
    /// `start` is where replay starts.
    pub fn new(start: Lsn) -> Self {
        DatabaseCopies {
            next: start,
            sources: BTreeSet::new(),
            changed: None,
        }
    }

    /// Where the first record that has not been read begins.
    pub fn position(&self) -> Lsn {
        self.next
    }

    /// Reads the records before `end`, as far as `segments` has them.
    pub fn read(&mut self, segments: &Segments, end: Lsn) -> io::Result<()> {
        if self.next < end {
            let range = self.next.0..end.0;
            self.next.0 = visit_records(segments, range, &mut |record| self.visit(record))?;
        }
        Ok(())
    }

    fn visit(&mut self, record: &Record) {
        let field = |offset| u32_at(main_data(&record.head)?, offset);
        let database = match record.kind() {
            FILE_COPY => return self.sources.extend(field(SOURCE)),
            HINT => None,
            (DATABASE, _) => field(0),
            _ => first_block(&record.head).and_then(|block| u32_at(&block, 4)),
        };
        self.changed = self
            .changed
            .or(database.filter(|oid| self.sources.contains(oid)));
    }

    /// Fails if a database has changed, moved or been dropped after it was copied.
    pub fn require_unchanged(&self) -> Result<(), Error> {
        self.changed
            .map_or(Ok(()), |oid| Err(Error::DatabaseCopied(oid)))
    }
}
