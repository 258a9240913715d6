//! Cascading replication: the `replicatefrom` tag names the standby that a member streams from.

use crate::base::Tags;

/// The tag name.
pub const KEY: &str = "replicatefrom";

/// Returns the effective tags. A cascading standby cannot acknowledge commits, so it is `nosync`.
pub fn effective_tags(tags: Tags) -> Tags {
    Tags {
        nosync: tags.nosync || tags.custom.contains_key(KEY),
        ..tags
    }
}
