//! Whether the sealed members prevent every acknowledgement in the old epoch.

use std::collections::BTreeSet;

use crate::base::sync_quorum::{sealed_set, with_joint_quorums};
use crate::base::{MemberName, SealReport, SyncQuorum};
use crate::cluster::state::ClusterState;

/// The quorums that the sealed members do not block. If there are none, a failover loses no data.
///
/// A quorum is blocked if any of these is sealed:
///
/// - enough of its standbys;
/// - its own primary, with the same incarnation;
/// - a member that has all WAL of that primary or a later one, which stopped with the whole cluster;
/// - a member promoted in a later epoch. That member's grant blocked the quorum, so it has every
///   commit that was or will be acknowledged under it.
///
/// Any later promoted epoch counts, not only the latest grant: a primary that crashes before
/// activation and again during its next promotion has lost no data.
pub fn unblocked(state: &ClusterState, sealed: &[SealReport]) -> Vec<SyncQuorum> {
    let set = sealed_set(sealed);
    let promoted = state
        .ledger
        .entries
        .iter()
        .filter(|entry| entry.fork.is_some());
    let newest = promoted
        .filter(|entry| set.contains(&(entry.member.clone(), entry.incarnation)))
        .map(|entry| entry.epoch)
        .max();
    let final_wal = state.final_wal.as_ref();
    let complete = final_wal.filter(|wal| sealed.iter().any(|seal| wal.is_in(seal)));
    with_joint_quorums(&state.live_quorums)
        .into_iter()
        .filter(|rule| {
            let primary = state.ledger.of_epoch(rule.epoch);
            let is_primary_sealed = primary
                .is_some_and(|entry| set.contains(&(entry.member.clone(), entry.incarnation)));
            let is_overtaken = newest.is_some_and(|epoch| rule.epoch < epoch)
                || complete.is_some_and(|wal| rule.epoch <= wal.epoch);
            !(is_primary_sealed || is_overtaken || rule.is_blocked_by_standbys(&set))
        })
        .collect()
}

/// The unsealed standbys and primaries of the unblocked quorums, whose seals would allow a
/// failover.
pub fn missing_seals(state: &ClusterState, sealed: &[SealReport]) -> BTreeSet<MemberName> {
    let set = sealed_set(sealed);
    let mut missing = BTreeSet::new();
    for rule in unblocked(state, sealed) {
        let primary = state
            .ledger
            .of_epoch(rule.epoch)
            .map(|entry| (entry.member.clone(), entry.incarnation));
        let needed = rule.set.into_iter().chain(primary);
        missing.extend(
            needed
                .filter(|standby| !set.contains(standby))
                .map(|standby| standby.0),
        );
    }
    missing
}
