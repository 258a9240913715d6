//! The parameters that recovery needs at least as high as they were on the primary.

use std::path::Path;

use cluster_host::formats::Control;

use crate::Error;

/// In the order of `ControlFileData` and `xl_parameter_change`.
const NAMES: [&str; 5] = [
    "max_connections",
    "max_worker_processes",
    "max_wal_senders",
    "max_prepared_transactions",
    "max_locks_per_transaction",
];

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
        let control = Control::read(data).map_err(Error::file("read the control file in", data))?;
        Ok(RecordedSettings {
            system: control.system,
            limits: Limits(control.limits),
            tracks_commit_timestamps: control.tracks_commit_timestamps,
            segment_bytes: control.segment_bytes,
        })
    }
}
