//! Cascading replication: the `replicatefrom` tag names the standby that a member streams from.

use super::member::Tags;
use super::{ClusterState, MemberName};

/// The tag name.
pub const KEY: &str = "replicatefrom";

/// The upstream of `me`, or `None` for the primary. A chain that contains a cycle is ignored.
pub fn named(state: &ClusterState, me: &MemberName) -> Option<MemberName> {
    let first = of(state, me)?;
    let mut current = first.clone();
    // A chain without a cycle visits each member at most once.
    for _ in &state.members {
        match of(state, &current) {
            None => return Some(first),
            Some(next) => current = next,
        }
    }
    None
}

fn of(state: &ClusterState, member: &MemberName) -> Option<MemberName> {
    let upstream = state.tags_of(member).custom.get(KEY)?.parse().ok()?;
    (upstream != *member && state.members.contains_key(&upstream)).then_some(upstream)
}

/// Returns the effective tags. A cascading standby cannot acknowledge commits, so it is `nosync`.
pub fn over(tags: Tags) -> Tags {
    Tags {
        nosync: tags.nosync || tags.custom.contains_key(KEY),
        ..tags
    }
}
