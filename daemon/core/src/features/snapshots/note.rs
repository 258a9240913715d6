//! The note that a restored snapshot leaves for the new cluster.

use serde::{Deserialize, Serialize};

use super::state::Origin;
use crate::features::settings::values::Settings;

/// The contents of [`RESTORED_NOTE`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RestoredNote {
    /// The file format version: 1.
    pub format: u32,
    /// The origin of the data.
    pub origin: Origin,
    /// The cluster settings at the time of the snapshot.
    pub settings: Settings,
}
