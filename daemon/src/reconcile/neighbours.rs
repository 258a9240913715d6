//! What a server has to know of the other members: from where they stream, and a slot for each.

use std::collections::BTreeMap;
use std::time::Duration;

use cluster_core::decide::slots::members_with_slots;
use cluster_core::model::address::Address;
use cluster_core::model::{ClusterState, Lsn, MemberKind, MemberName};

use crate::postgres::{MemberAddress, WantedSlot};

/// Who may stream from this member: every other one with a PostgreSQL, from where Raft knows it.
pub fn member_addresses(me: &MemberName, state: &ClusterState) -> Vec<MemberAddress> {
    state
        .members
        .iter()
        .filter(|(name, member)| *name != me && member.kind == MemberKind::Database)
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

/// A slot for every other member with a PostgreSQL that has not vanished, moved along to where it is known to be.
pub fn wanted_slots(
    me: &MemberName,
    state: &ClusterState,
    reached: &[(MemberName, Lsn)],
    silent: &BTreeMap<MemberName, Duration>,
) -> Vec<WantedSlot> {
    let members = members_with_slots(me, state, silent).into_iter();
    let wanted = members.map(|name| WantedSlot {
        name: name.slot_name(),
        reached: reached
            .iter()
            .find(|(known, _)| known == name)
            .map(|(_, lsn)| *lsn),
    });
    wanted.collect()
}
