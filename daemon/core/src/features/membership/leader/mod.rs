//! Leader rules for Raft membership changes and the placement of Raft leadership.

pub mod housekeeping;

use std::time::Duration;

use crate::base::{Member, MemberKind, MemberName, NodeId};
use crate::cluster::command::Command;
use crate::cluster::reason::Reason;
use crate::cluster::verdict::{Verdict, VoterChange, propose};
use crate::cluster::view::ClusterView;
use crate::features::planned_work::leader::requests;

/// Minimum interval between attempts to move leadership in one epoch (`docs/internals/design.md`,
/// section 4).
pub const MIN_ELECTION_INTERVAL: Duration = Duration::from_secs(30);

/// Removes nodes that belong to no member, and adds new or replacement nodes.
pub fn change(view: &ClusterView) -> Verdict {
    if let Some(node) = retired(view) {
        return Verdict::Voters(VoterChange::Remove(node), Reason::Retiring(node));
    }
    let members = view.state.members.iter();
    let mut steps: Vec<Verdict> = members
        .filter_map(|(name, member)| Some(join_step(view, name, member, member.joining?)))
        .collect();
    // Joining members take turns, so that an unreachable one does not block the others.
    let turn = view.leading_for.as_secs() as usize % steps.len().max(1);
    steps.rotate_left(turn);
    let next = steps.into_iter().min_by_key(|step| match step {
        Verdict::Propose(..) => 0,
        Verdict::Voters(..) | Verdict::Elect(..) => 1,
        Verdict::Wait(_) | Verdict::Pass => 2,
    });
    next.unwrap_or(Verdict::Pass)
}

/// A node of a removed member, or a learner that was replaced before it caught up.
fn retired(view: &ClusterView) -> Option<NodeId> {
    let learners = view.learners.iter().map(|(node, _)| node);
    let mut nodes = view.voters.iter().chain(learners).copied();
    nodes.find(|node| {
        let mut members = view.state.members.values();
        !members.any(|member| member.node == *node || member.joining == Some(*node))
    })
}

/// The next step for a joining node: add it as a learner, wait for it to catch up, then make it an
/// additional or replacement voter.
fn join_step(view: &ClusterView, name: &MemberName, member: &Member, new: NodeId) -> Verdict {
    let is_new = member.node == new;
    let reason = if is_new {
        Reason::Joining(name.clone())
    } else {
        Reason::Replacing(name.clone())
    };
    let is_voter = |node| view.voters.contains(&node);
    if is_voter(new) && (is_new || !is_voter(member.node)) {
        return propose(
            Command::Replaced {
                member: name.clone(),
            },
            reason,
        );
    }
    match view.learners.iter().find(|(node, _)| *node == new) {
        None if !is_voter(new) => {
            let peer = member.addresses.peer.clone();
            Verdict::Voters(VoterChange::AddLearner { node: new, peer }, reason)
        }
        Some((_, false)) => Verdict::Wait(reason),
        None | Some((_, true)) if is_new => Verdict::Voters(VoterChange::Add(new), reason),
        None | Some((_, true)) => Verdict::Voters(
            VoterChange::Swap {
                old: member.node,
                new,
            },
            reason,
        ),
    }
}

/// Moves Raft leadership off the primary's host, but only while the primary's lease has ample time
/// left.
///
/// It does not move during a switchover: step timeouts restart with each leader, so repeated moves
/// could keep the switchover from ever ending.
pub fn placement(view: &ClusterView) -> Verdict {
    if requests::is_moving_primary(view) || view.state.site.is_changing_role() {
        return Verdict::Pass;
    }
    // Two voters cannot fail over, so an election would risk the lease and gain nothing.
    if view.voters.len() < 3 {
        return Verdict::Pass;
    }
    let Some(epoch_state) = view
        .state
        .granted()
        .filter(|epoch_state| epoch_state.is_activated)
    else {
        return Verdict::Pass;
    };
    let leads_on_primary = view
        .state
        .members
        .get(&epoch_state.holder)
        .is_some_and(|member| member.node == view.me);
    let is_too_soon = view.leading_for < Duration::from_secs(3)
        || view
            .elect_asked_age
            .is_some_and(|age| age < MIN_ELECTION_INTERVAL);
    let lease_left = view.times.lease.saturating_sub(view.base_age);
    if !leads_on_primary
        || is_too_soon
        || lease_left <= view.times.election() * 2
        || is_being_reported(view)
    {
        return Verdict::Pass;
    }
    let wanted = view
        .state
        .members
        .iter()
        .filter(|(name, member)| **name != epoch_state.holder && view.voters.contains(&member.node))
        .filter(|(name, _)| view.fresh(name).is_some())
        .min_by_key(|(name, member)| (member.kind != MemberKind::Witness, (*name).clone()))
        .map(|(name, _)| name.clone());
    match wanted {
        Some(name) => Verdict::Elect(name.clone(), Reason::LeaderOnPrimary(name)),
        None => Verdict::Pass,
    }
}

/// Whether webhooks are still reporting a change of primary that has just ended. Another Raft leader
/// would send its events again.
fn is_being_reported(view: &ClusterView) -> bool {
    const LIMIT_MS: u64 = 3000;
    let Some(slowest) = view.state.security.webhooks.positions.values().min() else {
        return false;
    };
    let end = view
        .state
        .last_change()
        .and_then(|change| change.activation);
    end.zip(view.wall_unix_ms)
        .is_some_and(|(end, now)| *slowest < end.index && now.abs_diff(end.at_unix_ms) < LIMIT_MS)
}
