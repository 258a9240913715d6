//! The priority with which a primary takes its virtual IP address from an earlier one whose daemon hangs.

use std::collections::BTreeMap;

use crate::base::{Epoch, MemberName};
use crate::cluster::report::ReceivedReport;
use crate::cluster::state::ClusterState;

/// Priorities follow the epoch in cycles of this length, as they do in release 0.4.0.
const CYCLE: u64 = 250;
/// VRRP's priorities end at 254, and keepalived adds the configured one of 1.
const HIGHEST: u64 = 253;

/// What the holder of `epoch` adds to its configured priority.
///
/// A former primary may still claim the address until it reports that it has left its epoch. If such a
/// claim is from a higher point of an earlier cycle, the holder goes above the cycle. It goes one step
/// for each of those members, because a later one may have had to outrank an earlier one in this way.
pub fn primary_priority(
    state: &ClusterState,
    reports: &BTreeMap<MemberName, ReceivedReport>,
    me: &MemberName,
    epoch: Epoch,
) -> u64 {
    let in_cycle = |epoch: Epoch| 1 + epoch.0 % CYCLE;
    let others = state.databases().filter(|(name, _)| *name != me);
    let rivals = Vec::from_iter(others.filter_map(|(name, _)| {
        let mut entries = state.ledger.entries.iter();
        let held = entries.rfind(|entry| entry.member == *name)?.epoch;
        let seen = reports.get(name);
        let has_left = seen.is_some_and(|seen| seen.report.min_epoch > held);
        (!has_left).then(|| in_cycle(held))
    }));
    if rivals.iter().all(|rival| *rival < in_cycle(epoch)) {
        in_cycle(epoch)
    } else {
        HIGHEST.min(CYCLE + rivals.len() as u64)
    }
}
