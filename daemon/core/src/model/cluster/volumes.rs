//! A part of a member's database that is not where it belongs.

use serde::{Deserialize, Serialize};

/// The data directory, the WAL directory or a tablespace is missing, so the data is incomplete.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MissingVolume {
    /// What is missing, for the operator.
    pub message: String,
    /// The control file and the WAL are intact, so the member can seal.
    pub has_wal: bool,
    /// Its file system is not mounted, so a clone or restore would write to the wrong one.
    pub is_unmounted: bool,
}
