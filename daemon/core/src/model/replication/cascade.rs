//! Cascading replication: the `replicatefrom` tag names the standby that a member streams from.

use crate::model::cluster::member::Tags;
use crate::model::{ClusterState, MemberName};

/// The tag name.
pub const KEY: &str = "replicatefrom";

/// The upstream of `me`, or `None` for the primary. A chain that contains a cycle is ignored.
pub fn upstream(state: &ClusterState, me: &MemberName) -> Option<MemberName> {
    let first = tagged_upstream(state, me)?;
    let mut current = first.clone();
    // A chain without a cycle visits each member at most once.
    for _ in &state.members {
        match tagged_upstream(state, &current) {
            None => return Some(first),
            Some(next) => current = next,
        }
    }
    None
}

fn tagged_upstream(state: &ClusterState, member: &MemberName) -> Option<MemberName> {
    let upstream = state.tags_of(member).custom.get(KEY)?.parse().ok()?;
    (upstream != *member && state.members.contains_key(&upstream)).then_some(upstream)
}

/// Returns the effective tags. A cascading standby cannot acknowledge commits, so it is `nosync`.
pub fn effective_tags(tags: Tags) -> Tags {
    Tags {
        nosync: tags.nosync || tags.custom.contains_key(KEY),
        ..tags
    }
}
