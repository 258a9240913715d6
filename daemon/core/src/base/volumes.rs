//! A part of a member's database that is not where it belongs.

use std::time::Duration;

use serde::{Deserialize, Serialize};

/// Members that lose shared storage together have all reported that within this time.
pub const REPORTED_WITHIN: Duration = Duration::from_secs(2);

/// The data directory, the WAL directory or a tablespace is missing, so the data is incomplete.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MissingVolume {
    /// What is missing, for the operator.
    pub message: String,
    /// The control file and the WAL are intact, so the member can seal.
    pub has_wal: bool,
    /// Its file system is not mounted, so a clone or restore would write to the wrong one.
    pub is_unmounted: bool,
    /// It was noticed less than [`REPORTED_WITHIN`] ago. Known only to the member itself.
    #[serde(skip)]
    pub is_recent: bool,
}
