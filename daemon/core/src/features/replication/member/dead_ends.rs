//! What a standby has beyond its last record that its upstream will not continue.

use crate::base::{Lsn, TimelineId};
use crate::cluster::state::ClusterState;

/// Whether an incomplete record after `end` must be erased, because the primary's history leaves
/// `timeline` there. A standby cluster has no ledger to tell, and receives the record again.
pub fn erases_torn_record(state: &ClusterState, timeline: TimelineId, end: Lsn) -> bool {
    state.followable().is_none_or(|primary| {
        state
            .ledger
            .ancestry(primary.timeline)
            .contains(&(timeline, Some(end)))
    })
}

/// Whether `timeline` is known to be outside the primary's history.
pub fn is_abandoned(state: &ClusterState, timeline: TimelineId) -> bool {
    state.followable().is_some_and(|primary| {
        state
            .ledger
            .ancestry(primary.timeline)
            .iter()
            .all(|(id, _)| *id != timeline)
    })
}
