//! Forms the cluster and records its bootstrap.

use crate::base::{Addresses, Member, MemberKind, MemberName, Rejected, Tags, TimelineId};
use crate::cluster::command::InitialMember;
use crate::cluster::context::{Applied, EntryContext, member_mut, record_history};
use crate::cluster::state::ClusterState;
use crate::features::history::entry::EventKind;

pub(crate) fn initial_member(founder: &InitialMember) -> (MemberName, Member) {
    let addresses = Addresses {
        peer: founder.peer.clone(),
        ..Addresses::default()
    };
    let member = Member {
        node: founder.node,
        kind: founder.kind,
        addresses,
        tags: Tags::default(),
        incarnation: None,
        joining: None,
    };
    (founder.name.clone(), member)
}

pub(crate) fn initialize(
    state: &mut ClusterState,
    at: EntryContext,
    name: &MemberName,
) -> Result<Applied, Rejected> {
    if state.system_identifier.is_some() {
        return Err(Rejected::InvalidState(
            "the cluster is already initialized".to_owned(),
        ));
    }
    if member_mut(state, name)?.kind == MemberKind::Witness {
        return Err(Rejected::Refused(format!(
            "{name} is a witness: it has no PostgreSQL"
        )));
    }
    state.initializer = Some(name.clone());
    record_history(
        state,
        at,
        EventKind::Initialize,
        Some(name),
        "makes the first data directory".to_owned(),
    );
    Ok(Applied::Changed)
}

pub(crate) fn initialized(
    state: &mut ClusterState,
    at: EntryContext,
    name: &MemberName,
    system_identifier: u64,
    timeline: TimelineId,
) -> Result<Applied, Rejected> {
    if state.system_identifier.is_some() {
        return if state.system_identifier == Some(system_identifier) {
            Ok(Applied::Unchanged)
        } else {
            Err(Rejected::InvalidState(
                "the cluster is already initialized with another system identifier".to_owned(),
            ))
        };
    }
    if state.initializer.as_ref() != Some(name) {
        return Err(Rejected::InvalidState(format!(
            "{name} was not chosen to initialize the cluster"
        )));
    }
    state.system_identifier = Some(system_identifier);
    state.ledger.base = timeline;
    record_history(
        state,
        at,
        EventKind::Initialized,
        Some(name),
        format!("system identifier {system_identifier}"),
    );
    Ok(Applied::Changed)
}
