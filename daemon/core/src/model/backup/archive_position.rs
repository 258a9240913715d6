//! How far a primary has archived its WAL, with any kind of archiver.

use serde::{Deserialize, Serialize};

use crate::model::{Lsn, TimelineId};

/// The first segment that is not archived. PostgreSQL archives in order, so all earlier files are,
/// including the history file of this timeline.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ArchivePosition {
    /// The segment's timeline.
    pub timeline: TimelineId,
    /// The LSN at which it starts.
    pub start: Lsn,
    /// Whether it has been complete for several seconds.
    pub is_late: bool,
}
