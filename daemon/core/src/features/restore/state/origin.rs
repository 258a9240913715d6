//! The backup that a new cluster was restored from.

use serde::{Deserialize, Serialize};

use crate::base::{ClusterId, TimelineId};

/// The file in a restored data directory that holds a [`RestoreSource`] until the cluster has
/// recorded it.
pub const SOURCE_FILE: &str = "clusterd-source.json";

/// The file in PostgreSQL's part of the state directory that exists until a new cluster has its data.
pub const BOOTSTRAP_MARKER: &str = "unfinished-initdb";

/// The backup that a cluster was created from.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct BackupOrigin {
    /// The repository's path or URL.
    pub repository: String,
    /// The backup ID.
    pub backup: String,
    /// The highest timeline in the repository. The new cluster uses only later ones.
    pub highest_timeline: TimelineId,
    /// The cluster that the repository named as its owner.
    pub owner: Option<ClusterId>,
    /// Whether the new cluster replaces that one. Otherwise it is a copy.
    pub takes_over: bool,
}
