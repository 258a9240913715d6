//! Decodes the WAL records that matter for a recovery target.
//!
//! The layouts are those of `xlogrecord.h`, `xact.h` and `pg_control.h` in PostgreSQL 13 to 19.

use std::ffi::OsStr;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;

use cluster_core::Lsn;
use cluster_host::formats::Formats;
use jiff::Timestamp;

use crate::format::limits::Limits;
use crate::wal::wal_reader::Record;
use crate::wal::wal_reader::body::{Block, first_block, main_data, u32_at};

/// Resource managers and record types.
const XACT: u8 = 1;
const CHECKPOINT_SHUTDOWN: (u8, u8) = (0, 0x00);
const CHECKPOINT_ONLINE: (u8, u8) = (0, 0x10);
const PARAMETER_CHANGE: (u8, u8) = (0, 0x60);
const RESTORE_POINT: (u8, u8) = (0, 0x70);
const END_OF_RECOVERY: (u8, u8) = (0, 0x90);
const CREATE_TABLESPACE: (u8, u8) = (5, 0x00);
const HEAP_DELETE: (u8, u8) = (10, 0x10);
const HEAP_INPLACE: (u8, u8) = (10, 0x70);
/// Operations of `XACT`.
const OPERATION_MASK: u8 = 0x70;
const COMMIT: u8 = 0x00;
const PREPARE: u8 = 0x10;
const ABORT: u8 = 0x20;
const COMMIT_PREPARED: u8 = 0x30;
const ABORT_PREPARED: u8 = 0x40;

const GLOBAL_TABLESPACE: u32 = 1664;
/// 2000-01-01, PostgreSQL's epoch, in Unix microseconds.
const EPOCH: i64 = 946_684_800_000_000;

#[derive(Clone, Debug)]
pub(super) struct Event {
    pub start: Lsn,
    pub end: Lsn,
    pub time: Option<Timestamp>,
    pub kind: Kind,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Commit(u32),
    Abort(u32),
    Prepare,
    RestorePoint(String),
    Checkpoint,
    /// A shutdown or the end of recovery: no transaction is running.
    Restart,
    Limits(Limits),
    /// The creation of a tablespace outside the data directory, with its location.
    Tablespace(PathBuf),
    /// An in-place update in a shared catalog, which can only be `pg_database`.
    SharedUpdate(Block),
    /// This transaction deleted a row of a shared catalog.
    SharedDelete(Block, u32),
}

impl Event {
    pub fn commit_time(&self) -> Option<Timestamp> {
        self.time.filter(|_| matches!(self.kind, Kind::Commit(_)))
    }

    pub fn is_transaction(&self) -> bool {
        matches!(self.kind, Kind::Commit(_) | Kind::Abort(_) | Kind::Prepare)
    }
}

pub(super) fn needs_body(manager: u8, info: u8) -> bool {
    match (manager, info) {
        (XACT, _) => info & OPERATION_MASK <= ABORT_PREPARED,
        CHECKPOINT_SHUTDOWN | CHECKPOINT_ONLINE | PARAMETER_CHANGE | RESTORE_POINT
        | END_OF_RECOVERY | HEAP_INPLACE | HEAP_DELETE | CREATE_TABLESPACE => true,
        _ => false,
    }
}

/// `None` for a record of no interest.
pub(super) fn decode(record: &Record, major: u32) -> io::Result<Option<Event>> {
    let start = Lsn(record.start);
    let invalid = || io::Error::other(format!("could not decode the record at {start}"));
    let (time, kind) = match record.kind() {
        (manager, info) if !needs_body(manager, info) => return Ok(None),
        HEAP_INPLACE | HEAP_DELETE => match shared_block(&record.body) {
            Some(block) if record.kind() == HEAP_INPLACE => (None, Kind::SharedUpdate(block)),
            Some(block) => (None, Kind::SharedDelete(block, record.xid())),
            None => return Ok(None),
        },
        CREATE_TABLESPACE => match main_data(&record.body) {
            // The OID, and the empty location of an in-place tablespace.
            Some([_, _, _, _, 0]) => return Ok(None),
            Some([_, _, _, _, path @ .., 0]) => {
                (None, Kind::Tablespace(OsStr::from_bytes(path).into()))
            }
            _ => return Err(invalid()),
        },
        _ => content(record, Formats::of(major).map_err(io::Error::other)?).ok_or_else(invalid)?,
    };
    Ok(Some(Event {
        start,
        end: Lsn(record.end),
        time,
        kind,
    }))
}

/// The time of a commit record. `None` for any other record.
pub(super) fn commit_time(record: &Record) -> Option<Timestamp> {
    let (manager, info) = record.kind();
    if manager != XACT || !matches!(info & OPERATION_MASK, COMMIT | COMMIT_PREPARED) {
        return None;
    }
    let microseconds = i64_at(main_data(&record.body)?, 0)?;
    Timestamp::from_microsecond(microseconds.checked_add(EPOCH)?).ok()
}

fn content(record: &Record, formats: Formats) -> Option<(Option<Timestamp>, Kind)> {
    let data = main_data(&record.body)?;
    let time_at =
        |offset| Timestamp::from_microsecond(i64_at(data, offset)?.checked_add(EPOCH)?).ok();
    let checkpoint_time = || Timestamp::from_second(i64_at(data, formats.checkpoint_time)?).ok();
    let (time, kind) = match record.kind() {
        PARAMETER_CHANGE => return Some((None, Kind::Limits(Limits::parse(data)?))),
        CHECKPOINT_SHUTDOWN => (checkpoint_time(), Kind::Restart),
        CHECKPOINT_ONLINE => (checkpoint_time(), Kind::Checkpoint),
        END_OF_RECOVERY => (time_at(0), Kind::Restart),
        RESTORE_POINT => {
            let name = data.get(8..)?.split(|byte| *byte == 0).next()?;
            (
                time_at(0),
                Kind::RestorePoint(String::from_utf8_lossy(name).into_owned()),
            )
        }
        (_, info) => match info & OPERATION_MASK {
            COMMIT => (time_at(0), Kind::Commit(record.xid())),
            ABORT => (time_at(0), Kind::Abort(record.xid())),
            PREPARE => (time_at(16), Kind::Prepare),
            COMMIT_PREPARED => (time_at(0), Kind::Commit(prepared_xid(data, formats)?)),
            _ => (time_at(0), Kind::Abort(prepared_xid(data, formats)?)),
        },
    };
    Some((Some(time?), kind))
}

/// The first block that a record refers to, if it belongs to a shared catalog.
fn shared_block(body: &[u8]) -> Option<Block> {
    first_block(body).filter(|block| u32_at(block, 0) == Some(GLOBAL_TABLESPACE))
}

/// The XID of a prepared transaction follows the optional parts that `xinfo` lists.
fn prepared_xid(data: &[u8], formats: Formats) -> Option<u32> {
    const HAS_DBINFO: u32 = 1;
    let xinfo = u32_at(data, 8)?;
    let mut offset = if xinfo & HAS_DBINFO == 0 { 12 } else { 20 };
    // Subtransactions, relation files, dropped statistics, invalidation messages.
    for (flag, item_bytes) in [
        (1 << 1, 4),
        (1 << 2, 12),
        (1 << 8, formats.statistics_item),
        (1 << 3, 16),
    ] {
        if xinfo & flag != 0 {
            offset += 4 + u32_at(data, offset)? as usize * item_bytes;
        }
    }
    u32_at(data, offset)
}

fn i64_at(data: &[u8], offset: usize) -> Option<i64> {
    Some(i64::from_ne_bytes(*data.get(offset..)?.first_chunk()?))
}

#[cfg(test)]
mod fuzz {
    use super::{Formats, Record, decode, main_data, prepared_xid, shared_block};
    use crate::mutation::{bytes, check};

    #[test]
    fn counts_and_offsets_in_a_record_stay_within_its_body() {
        // A time, `xinfo` for one subtransaction, and the XID; the rest fills a checkpoint record.
        let words = [0_u32, 0, 1 << 1, 1, 7, 42].map(u32::to_ne_bytes).concat();
        let body = [vec![255, 88], words, vec![0; 64]].concat();
        let data = main_data(&body).expect("a valid sample");
        assert_eq!(prepared_xid(data, Formats::of(15).unwrap()), Some(42));
        check(3000, bytes(vec![body]), |body| {
            let _ = shared_block(&body);
            let data = main_data(&body).unwrap_or_default();
            assert!(prepared_xid(data, Formats::of(18).unwrap()).is_none() || data.len() >= 16);
            let has_time = data.len() >= 72;
            let mut checkpoint = Record::default();
            checkpoint.body.extend(body);
            assert!(decode(&checkpoint, 15).is_err() || has_time);
        });
    }
}
