//! The parameters that recovery needs at least as high as they were on the primary.

use std::path::Path;

use crate::Error;

/// In the order of `ControlFileData` and `xl_parameter_change`.
const NAMES: [&str; 5] = [
    "max_connections",
    "max_worker_processes",
    "max_wal_senders",
    "max_prepared_transactions",
    "max_locks_per_transaction",
];

/// Offsets in `pg_control`, the same from PostgreSQL 13 to 18 on 64-bit hosts.
const LIMITS: usize = 180;
const TRACK_COMMIT_TIMESTAMP: usize = 200;
const FLOAT_FORMAT: usize = 208;
const WAL_SEGMENT_SIZE: usize = 228;

/// The values of the five parameters.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Limits([u32; 5]);

impl Limits {
    pub(crate) fn parse(bytes: &[u8]) -> Option<Limits> {
        let values: &[[u8; 4]; 5] = bytes.as_chunks().0.first_chunk()?;
        Some(Limits(values.map(u32::from_ne_bytes)))
    }

    /// The higher value of each parameter.
    #[must_use]
    pub fn raised_to(self, other: Limits) -> Limits {
        Limits(std::array::from_fn(|index| {
            self.0[index].max(other.0[index])
        }))
    }

    /// Names and values.
    pub fn parameters(self) -> impl Iterator<Item = (&'static str, u32)> {
        NAMES.into_iter().zip(self.0)
    }
}

/// The primary's settings as `pg_control` records them. It is read directly, because a restore that
/// starts no server needs no PostgreSQL installation.
#[derive(Clone, Copy, Debug)]
pub struct RecordedSettings {
    /// The system identifier.
    pub system: u64,
    /// As of the last replayed parameter change.
    pub limits: Limits,
    /// `track_commit_timestamp`.
    pub tracks_commit_timestamps: bool,
    /// `wal_segment_size`, in bytes.
    pub segment_bytes: u32,
}

impl RecordedSettings {
    /// Reads the control file of a data directory.
    pub fn read(data: &Path) -> Result<RecordedSettings, Error> {
        let path = data.join("global/pg_control");
        std::fs::read(&path)
            .and_then(|bytes| {
                Self::parse(&bytes).ok_or_else(|| std::io::Error::other("unknown format"))
            })
            .map_err(Error::file("read", &path))
    }

    pub(super) fn parse(bytes: &[u8]) -> Option<RecordedSettings> {
        // This constant follows the limits, so it confirms the layout.
        if !bytes
            .get(FLOAT_FORMAT..)?
            .starts_with(&1_234_567_f64.to_ne_bytes())
        {
            return None;
        }
        Some(RecordedSettings {
            system: u64::from_ne_bytes(*bytes.first_chunk()?),
            limits: Limits::parse(&bytes[LIMITS..])?,
            tracks_commit_timestamps: bytes[TRACK_COMMIT_TIMESTAMP] != 0,
            segment_bytes: u32::from_ne_bytes(*bytes.get(WAL_SEGMENT_SIZE..)?.first_chunk()?),
        })
    }
}
