//! The member that a cascading standby streams from.

use super::cascade::KEY;
use crate::base::MemberName;
use crate::cluster::state::ClusterState;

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
