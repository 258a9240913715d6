//! The parts of PostgreSQL's binary formats that differ between major versions, on 64-bit hosts.
//!
//! The sources are `pg_control.h`, `xlog_internal.h` and `xact.h`.

use std::io;
use std::path::Path;

/// The formats of one major version.
#[derive(Clone, Copy, Debug)]
pub struct Formats {
    major: u32,
    /// `PG_CONTROL_VERSION`.
    control_version: u32,
    /// The offset of `MaxConnections` in the control file.
    control_limits: usize,
    /// The offset of `xlog_seg_size` in the control file.
    control_segment_size: usize,
    /// `XLOG_PAGE_MAGIC`.
    wal_magic: u16,
    /// `XLP_FIRST_IS_OVERWRITE_CONTRECORD`.
    pub overwrite_flag: u16,
    /// The offset of `time` in a checkpoint record.
    pub checkpoint_time: usize,
    /// The size of `xl_xact_stats_item`.
    pub statistics_item: usize,
}

const V13: Formats = Formats {
    major: 13,
    control_version: 1300,
    control_limits: 180,
    control_segment_size: 228,
    wal_magic: 0xD106,
    overwrite_flag: 8,
    checkpoint_time: 64,
    statistics_item: 12,
};
const V14: Formats = Formats {
    major: 14,
    wal_magic: 0xD10D,
    ..V13
};
const V15: Formats = Formats {
    major: 15,
    wal_magic: 0xD110,
    ..V14
};
const V16: Formats = Formats {
    major: 16,
    wal_magic: 0xD113,
    ..V15
};
const V17: Formats = Formats {
    major: 17,
    control_version: 1700,
    wal_magic: 0xD116,
    ..V16
};
const V18: Formats = Formats {
    major: 18,
    control_version: 1800,
    wal_magic: 0xD118,
    statistics_item: 16,
    ..V17
};
const V19: Formats = Formats {
    major: 19,
    control_version: 1905,
    control_limits: 188,
    control_segment_size: 240,
    wal_magic: 0xD122,
    overwrite_flag: 4,
    checkpoint_time: 72,
    ..V18
};
const KNOWN: [Formats; 7] = [V13, V14, V15, V16, V17, V18, V19];
const NEWEST: Formats = KNOWN[KNOWN.len() - 1];

/// A major version whose formats are not known.
#[derive(Debug, thiserror::Error)]
#[error("backups, restores and upgrades of PostgreSQL {found} are unsupported: this release of Matriarch knows versions {oldest} to {newest}", oldest = KNOWN[0].major, newest = NEWEST.major)]
pub struct UnknownMajor {
    found: u32,
}

impl Formats {
    /// The formats of a major version.
    pub fn of(major: u32) -> Result<Formats, UnknownMajor> {
        let known = KNOWN.into_iter().find(|it| it.major == major);
        known.ok_or(UnknownMajor { found: major })
    }

    /// The formats of WAL pages with this magic number. A cluster on a later version must still find
    /// its end of WAL, so it gets the newest ones; the checksum of each record confirms the result.
    pub fn of_wal(magic: u16) -> Formats {
        let known = KNOWN.into_iter().find(|it| it.wal_magic == magic);
        known.unwrap_or(NEWEST)
    }
}

/// Fields of `global/pg_control`, for callers that cannot run `pg_controldata`.
#[derive(Clone, Copy, Debug)]
pub struct Control {
    /// The system identifier.
    pub system: u64,
    /// Whether the server is running as a primary, or has crashed as one.
    pub is_in_production: bool,
    /// The location of the latest checkpoint.
    pub checkpoint: u64,
    /// The five parameters from `MaxConnections` to `max_locks_per_xact`.
    pub limits: [u32; 5],
    /// `track_commit_timestamp`.
    pub tracks_commit_timestamps: bool,
    /// `wal_segment_size`, in bytes.
    pub segment_bytes: u32,
}

impl Control {
    /// Reads the control file of a data directory.
    pub fn read(data: &Path) -> io::Result<Control> {
        Control::parse(&std::fs::read(data.join("global/pg_control"))?)
    }

    /// Fails if the file states an unknown version, or does not have that version's layout.
    pub fn parse(bytes: &[u8]) -> io::Result<Control> {
        const DB_IN_PRODUCTION: u32 = 6;
        let number = |offset| field(bytes, offset).map(u32::from_ne_bytes);
        let version = number(8)?;
        let known = KNOWN.iter().find(|it| it.control_version == version);
        let unknown = || unsupported(&format!("version {version}"));
        let formats = known.ok_or_else(unknown)?;
        let limit = |index: usize| number(formats.control_limits + 4 * index);
        // `floatFormat` is elsewhere on a host with another alignment.
        if field(bytes, formats.control_limits + 28)? != 1_234_567_f64.to_ne_bytes() {
            return Err(unsupported("layout"));
        }
        Ok(Control {
            system: u64::from_ne_bytes(field(bytes, 0)?),
            is_in_production: number(16)? == DB_IN_PRODUCTION,
            checkpoint: u64::from_ne_bytes(field(bytes, 32)?),
            limits: [limit(0)?, limit(1)?, limit(2)?, limit(3)?, limit(4)?],
            tracks_commit_timestamps: field(bytes, formats.control_limits + 20)? != [0],
            segment_bytes: number(formats.control_segment_size)?,
        })
    }
}

fn unsupported(what: &str) -> io::Error {
    io::Error::new(
        io::ErrorKind::Unsupported,
        format!("unsupported control file {what}"),
    )
}

fn field<const N: usize>(bytes: &[u8], offset: usize) -> io::Result<[u8; N]> {
    let found = bytes.get(offset..).and_then(<[u8]>::first_chunk);
    found.copied().ok_or(io::ErrorKind::UnexpectedEof.into())
}
