//! The `nostream` tag: a standby that replays from the WAL archive only and does not stream.

use crate::base::Tags;

/// The tag name.
pub const KEY: &str = "nostream";

/// Whether `tags` enable archive-only replication.
pub fn is_enabled(tags: &Tags) -> bool {
    tags.custom.get(KEY).is_some_and(|value| value == "true")
}

/// Returns the effective tags. An archive-only standby cannot acknowledge commits, so it is
/// `nosync`.
pub fn effective_tags(tags: Tags) -> Tags {
    Tags {
        nosync: tags.nosync || is_enabled(&tags),
        ..tags
    }
}
