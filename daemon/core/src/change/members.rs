//! Commands about who is a member: one more, one less, and one that comes back with an empty disk.

use crate::model::{Addresses, ClusterState, Member, MemberKind, MemberName, NodeId, Tags};

use super::apply::{Applied, At, member_mut, note};
use super::command::Rejected;
use super::settings;

/// A host that comes new. Its id is the index of this entry; it votes once it has caught up.
pub(super) fn add(
    state: &mut ClusterState,
    at: At,
    (name, kind, peer): (&MemberName, MemberKind, &str),
    by: &str,
) -> Result<Applied, Rejected> {
    let is_new = |member: &Member| member.joining == Some(member.node);
    if let Some(known) = state.members.get(name) {
        if is_new(known) && known.addresses.peer == peer {
            return Ok(Applied::Unchanged);
        }
        return Err(Rejected::Refused(format!(
            "{name} is a member already; a host whose disk is gone comes back with `clusterctl members \
             replace {name}`"
        )));
    }
    let mut members = state.members.iter();
    if let Some((other, _)) = members.find(|(_, it)| it.addresses.peer == peer) {
        return Err(Rejected::Refused(format!("{other} listens on {peer}")));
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
    note(state, at, "member-added", Some(name), text);
    Ok(Applied::Changed)
}

/// A member that is gone for good. Nothing of an acknowledged commit may hang on it: it is refused while there is no
/// primary, and while a rule counts on it.
pub(super) fn remove(
    state: &mut ClusterState,
    at: At,
    name: &MemberName,
    force: bool,
    by: &str,
) -> Result<Applied, Rejected> {
    if !state.members.contains_key(name) {
        return Err(Rejected::UnknownMember(name.clone()));
    }
    if let Some(why) = needed(state, name) {
        return Err(Rejected::Refused(why));
    }
    if let Some(why) = missed(state, name).filter(|_| !force) {
        return Err(Rejected::Refused(format!("{why}; --force does it anyway")));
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
    state.maintenance.remove(name);
    state.integrity.corrupt.remove(name);
    settings::put_in_force(state, at, next, by);
    note(state, at, "member-removed", Some(name), by.to_owned());
    Ok(Applied::Changed)
}

/// Why the cluster cannot do without this member now.
fn needed(state: &ClusterState, name: &MemberName) -> Option<String> {
    let Some(reign) = state.granted().filter(|reign| reign.is_activated) else {
        return Some(format!(
            "there is no primary, and {name} may have what the next one needs; wait until there is one"
        ));
    };
    if reign.holder == *name {
        return Some(format!(
            "{name} is the primary: hand over first (`clusterctl switchover --from {name}`)"
        ));
    }
    if state
        .live_rules
        .iter()
        .any(|rule| rule.set.contains_key(name))
    {
        return Some(format!(
            "commits may count on {name}: this ends some seconds after its PostgreSQL has stopped"
        ));
    }
    if state
        .restore
        .as_ref()
        .is_some_and(|restore| restore.is_open())
    {
        return Some("a restore of the cluster is under way, or not confirmed".to_owned());
    }
    if let Some(request) = state.open_requests().first() {
        return Some(format!("{} is under way", request.kind.verb()));
    }
    let mut schedules = state.schedules.iter();
    let scheduled = schedules.find(|it| it.work.members().contains(&name));
    scheduled.map(|it| format!("{} is scheduled; take it back first", it.work))
}

/// What the cluster could not do any more.
fn missed(state: &ClusterState, name: &MemberName) -> Option<String> {
    (state.members.len() == 3).then(|| {
        format!("without {name} two voters are left, and the loss of either stops all writes")
    })
}

/// A host comes back with an empty disk under a new id.
pub(super) fn replace(
    state: &mut ClusterState,
    at: At,
    name: &MemberName,
    peer: &str,
    by: &str,
) -> Result<Applied, Rejected> {
    if state.granted().is_some_and(|reign| reign.holder == *name) {
        return Err(Rejected::Refused(format!(
            "{name} is the primary; switch over first"
        )));
    }
    let member = member_mut(state, name)?;
    let node = NodeId(at.index);
    if member.joining == Some(member.node) {
        // It never voted: nobody's vote is to be taken over.
        member.node = node;
    }
    member.joining = Some(node);
    member.addresses.peer = peer.to_owned();
    // Its old data, promises and acknowledgements are gone with its disk.
    member.incarnation = None;
    let text = format!("new id {node} by {by}");
    note(state, at, "replace", Some(name), text);
    Ok(Applied::Changed)
}

/// The new id votes.
pub(super) fn replaced(
    state: &mut ClusterState,
    at: At,
    name: &MemberName,
) -> Result<Applied, Rejected> {
    let member = member_mut(state, name)?;
    let Some(node) = member.joining.take() else {
        return Ok(Applied::Unchanged);
    };
    let what = match member.node == node {
        true => "member-joined",
        false => "replaced",
    };
    member.node = node;
    note(state, at, what, Some(name), format!("votes as {node}"));
    Ok(Applied::Changed)
}
