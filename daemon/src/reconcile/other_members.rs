//! What a server needs for the other members: their addresses for `pg_hba.conf`, and a replication
//! slot each.

use std::collections::BTreeMap;
use std::time::Duration;

use cluster_core::base::address::Address;
use cluster_core::features::slots::member::members_with_slots;
use cluster_core::{ClusterState, Lsn, MemberKind, MemberName};
use cluster_postgres::{MemberAddress, WantedSlot};

/// The addresses of all other database members, which may stream from this one.
pub fn member_addresses(me: &MemberName, state: &ClusterState) -> Vec<MemberAddress> {
    state
        .members
        .iter()
        .filter(|(name, member)| *name != me && member.kind == MemberKind::Database)
        .filter_map(|(name, member)| hba_address(name, &member.addresses.postgres))
        .collect()
}

/// The addresses of all database members while they run the endpoint's poolers.
pub fn pooler_hosts(state: &ClusterState) -> Vec<MemberAddress> {
    let members = state
        .databases()
        .filter(|_| state.settings.pooler().is_some());
    members
        .filter_map(|(name, member)| hba_address(name, &member.addresses.postgres))
        .collect()
}

fn hba_address(name: &MemberName, address: &str) -> Option<MemberAddress> {
    let address: Address = address.parse().ok()?;
    Some(MemberAddress {
        member: name.clone(),
        addresses: address.ip().into_iter().collect(),
        host_name: address.ip().is_none().then(|| address.host().to_owned()),
    })
}

/// A slot for each other database member that has not been unreachable for too long, with the
/// position to advance it to.
pub fn wanted_slots(
    me: &MemberName,
    state: &ClusterState,
    reached: &[(MemberName, Lsn)],
    silent: &BTreeMap<MemberName, Duration>,
) -> Vec<WantedSlot> {
    let members = members_with_slots(me, state, silent).into_iter();
    let wanted = members.map(|name| WantedSlot {
        name: name.slot_name(),
        is_for_primary: state.granted().is_some_and(|epoch| epoch.holder == *name),
        reached: reached
            .iter()
            .find(|(known, _)| known == name)
            .map(|(_, lsn)| *lsn),
    });
    wanted.collect()
}
