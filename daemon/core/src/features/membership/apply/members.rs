//! Commands that add, remove and replace members.

use crate::base::{Addresses, Member, MemberKind, MemberName, NodeId, Rejected, Tags};
use crate::cluster::context::{Applied, EntryContext, member_mut, record_history};
use crate::cluster::state::ClusterState;
use crate::features::history::entry::EventKind;
use crate::features::settings;

/// Adds a member. Its node id is the index of this entry, and it becomes a voter once it has caught
/// up.
pub(crate) fn add(
    state: &mut ClusterState,
    at: EntryContext,
    (name, kind, peer): (&MemberName, MemberKind, &str),
    by: &str,
) -> Result<Applied, Rejected> {
    let is_new = |member: &Member| member.joining == Some(member.node);
    if let Some(existing) = state.members.get(name) {
        if is_new(existing) && existing.addresses.peer == peer {
            return Ok(Applied::Unchanged);
        }
        return Err(Rejected::Refused(format!(
            "{name} is already a member; if its disk was lost, use `clusterctl members \
             replace {name}`"
        )));
    }
    let mut members = state.members.iter();
    if let Some((other, _)) =
        members.find(|(_, existing_member)| existing_member.addresses.peer == peer)
    {
        return Err(Rejected::Refused(format!(
            "member {other} already uses the address {peer}"
        )));
    }
    let node = NodeId(at.index);
    let member = Member {
        node,
        kind,
        addresses: Addresses {
            peer: peer.to_owned(),
            ..Addresses::default()
        },
        tags: Tags::default(),
        incarnation: None,
        joining: Some(node),
    };
    state.members.insert(name.clone(), member);
    let text = format!("id {node} by {by}");
    record_history(state, at, EventKind::MemberAdded, Some(name), text).by(by);
    Ok(Applied::Changed)
}

/// Removes a member permanently. This is rejected while there is no primary or while the member is
/// in a live sync quorum, because it may hold the only copy of an acknowledged commit.
pub(crate) fn remove(
    state: &mut ClusterState,
    at: EntryContext,
    name: &MemberName,
    force: bool,
    by: &str,
) -> Result<Applied, Rejected> {
    if !state.members.contains_key(name) {
        return Err(Rejected::UnknownMember(name.clone()));
    }
    if let Some(reason) = removal_blocker(state, name) {
        return Err(Rejected::Refused(reason));
    }
    if let Some(reason) = lost_redundancy(state, name).filter(|_| !force) {
        return Err(Rejected::Refused(format!(
            "{reason}; use --force to proceed anyway"
        )));
    }
    let mut kinds = state.kinds();
    kinds.remove(name);
    let mut next = state.settings.clone();
    next.zones.remove(name);
    next.members.remove(name);
    let problems = next.problems_among(&kinds);
    if !problems.is_empty() {
        return Err(Rejected::BadSettings(problems));
    }
    state.members.remove(name);
    state.security.peers.record_removal(name);
    state.maintenance.remove(name);
    state.integrity.corrupt.remove(name);
    settings::apply::store_revision(state, at, next, by);
    record_history(
        state,
        at,
        EventKind::MemberRemoved,
        Some(name),
        by.to_owned(),
    )
    .by(by);
    Ok(Applied::Changed)
}

/// Why the member cannot be removed now.
fn removal_blocker(state: &ClusterState, name: &MemberName) -> Option<String> {
    let Some(epoch_state) = state
        .granted()
        .filter(|epoch_state| epoch_state.is_activated)
    else {
        return Some(format!(
            "there is no primary, and {name} may have WAL that the next one needs; wait \
             until a primary is promoted"
        ));
    };
    if epoch_state.holder == *name {
        return Some(format!(
            "{name} is the primary: switch over first (`clusterctl switchover --from {name}`)"
        ));
    }
    if state
        .live_quorums
        .iter()
        .any(|rule| rule.set.contains_key(name))
    {
        return Some(format!(
            "{name} is in the synchronous quorum: stop its PostgreSQL server and retry after \
             a few seconds"
        ));
    }
    if state
        .restore
        .as_ref()
        .is_some_and(|restore| restore.is_open())
    {
        return Some("a cluster restore is in progress or not yet confirmed".to_owned());
    }
    if let Some(request) = state.open_requests().first() {
        return Some(format!("{} is in progress", request.kind.verb()));
    }
    let mut schedules = state.schedules.iter();
    let scheduled = schedules.find(|schedule| schedule.work.members().contains(&name));
    scheduled.map(|schedule| format!("{} is scheduled; cancel it first", schedule.work))
}

/// Describes the fault tolerance that the cluster would lose without this member.
fn lost_redundancy(state: &ClusterState, name: &MemberName) -> Option<String> {
    (state.members.len() == 3).then(|| {
        format!("without {name} only two voters are left, and losing either stops all writes")
    })
}

/// Assigns a new node id to a member that returns with an empty disk.
pub(crate) fn replace(
    state: &mut ClusterState,
    at: EntryContext,
    name: &MemberName,
    peer: &str,
    by: &str,
) -> Result<Applied, Rejected> {
    if state
        .granted()
        .is_some_and(|epoch_state| epoch_state.holder == *name)
    {
        return Err(Rejected::Refused(format!(
            "{name} is the primary; switch over first"
        )));
    }
    let member = member_mut(state, name)?;
    let node = NodeId(at.index);
    if member.joining == Some(member.node) {
        // The old id never became a voter, so there is no voter to swap out.
        member.node = node;
    }
    member.joining = Some(node);
    member.addresses.peer = peer.to_owned();
    // Its data, seals and acknowledgements were lost with its disk.
    member.incarnation = None;
    forget_final_wal(state, name);
    let text = format!("new id {node} by {by}");
    record_history(state, at, EventKind::Replace, Some(name), text).by(by);
    Ok(Applied::Changed)
}

/// Repeats the check of a stop without the member, which cannot be cloned before the start.
fn forget_final_wal(state: &mut ClusterState, name: &MemberName) {
    let (members, databases) = (state.members.len(), state.databases().count());
    let Some(wal) = &mut state.final_wal else {
        return;
    };
    if wal.members.remove(name)
        && let Some(shutdown) = &mut state.shutdown
        && let Some(shortfall) = wal.shortfall(members, databases)
    {
        // An earlier problem may concern the archive, so it stays.
        shutdown.problem = Some(match shutdown.problem.take() {
            Some(earlier) => format!("{earlier}; without the replaced {name}, {shortfall}"),
            None => shortfall,
        });
    }
}

/// Records that the new node id has become a voter.
pub(crate) fn replaced(
    state: &mut ClusterState,
    at: EntryContext,
    name: &MemberName,
) -> Result<Applied, Rejected> {
    let member = member_mut(state, name)?;
    let Some(node) = member.joining.take() else {
        return Ok(Applied::Unchanged);
    };
    let kind = if member.node == node {
        EventKind::MemberJoined
    } else {
        EventKind::Replaced
    };
    member.node = node;
    record_history(state, at, kind, Some(name), format!("votes as {node}"));
    Ok(Applied::Changed)
}
