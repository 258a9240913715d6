//! Cluster snapshots: chooses the member that takes one, and fails it if that member becomes
//! unreachable.

use std::time::Duration;

use crate::change::Command;
use crate::model::cluster::view::ClusterView;
use crate::model::{MemberName, PostgresStatus};

use super::{Verdict, propose};
use crate::decide::reason::Reason;

/// How long the member taking a snapshot may be unreachable. Longer than a daemon restart, after
/// which the daemon reports the outcome itself.
pub const UNREACHABLE_LIMIT: Duration = Duration::from_secs(30);

/// Leader rule: fails a snapshot whose member has been unreachable for too long.
pub fn fail_if_unreachable(view: &ClusterView) -> Verdict {
    let mut open = view
        .state
        .snapshots
        .iter()
        .filter(|(_, record)| record.is_open());
    let Some((id, snapshot)) = open.next() else {
        return Verdict::Pass;
    };
    let seen = view.reports.get(&snapshot.backup_member);
    let silent = seen.map_or(view.leading_for, |seen| seen.age);
    if silent < UNREACHABLE_LIMIT {
        return Verdict::Pass;
    }
    let fail = Command::FailSnapshot {
        id: id.clone(),
        why: format!(
            "{} became unreachable for {} s while taking the snapshot",
            snapshot.backup_member,
            UNREACHABLE_LIMIT.as_secs()
        ),
    };
    propose(
        fail,
        Reason::SnapshotAbandoned(snapshot.backup_member.clone()),
    )
}

/// Chooses the member that takes a snapshot: the requested one, or else a streaming standby to
/// spare the primary the load, or else the primary.
///
/// # Errors
///
/// A message that explains why no member can take it.
pub fn choose_member(
    view: &ClusterView,
    wanted: Option<&MemberName>,
) -> Result<MemberName, String> {
    if view.state.followable().is_none() {
        return Err("cannot take a consistent snapshot while there is no primary".to_owned());
    }
    let rank = |name: &MemberName| copy_cost(view, name).filter(|_| !view.is_corrupt(name));
    if let Some(name) = wanted {
        if !view.state.members.contains_key(name) {
            return Err(format!("{name} is not a cluster member"));
        }
        return match rank(name) {
            Some(_) => Ok(name.clone()),
            None if view.is_corrupt(name) => Err(format!("the data of {name} is corrupt")),
            None => Err(format!(
                "{name} is neither the primary nor a streaming standby"
            )),
        };
    }
    let all = view.state.databases();
    let eligible = all.filter_map(|(name, _)| Some((rank(name)?, name)));
    let best = eligible.min();
    best.map(|(_, name)| name.clone())
        .ok_or_else(|| "no member is available as a snapshot source".to_owned())
}

/// The relative cost of copying this member's database: lower for a streaming standby than for the
/// primary. `None` if it cannot be copied now.
pub(crate) fn copy_cost(view: &ClusterView, name: &MemberName) -> Option<u8> {
    let epoch_state = view.state.followable()?;
    match &view.fresh(name)?.postgres {
        PostgresStatus::Standby(standby) => {
            let follows = standby.follows.as_ref()?;
            let streams = standby.receiver.as_ref()?.is_streaming;
            // A copy of a delayed standby is as old as its delay.
            let cost = if view.state.waits_to_replay(name, standby) {
                2
            } else {
                0
            };
            (streams && follows.epoch == epoch_state.epoch).then_some(cost)
        }
        PostgresStatus::Primary(primary) => (primary.timeline == epoch_state.timeline).then_some(1),
        PostgresStatus::Unknown { .. }
        | PostgresStatus::Empty
        | PostgresStatus::Unusable { .. }
        | PostgresStatus::Stopped(_)
        | PostgresStatus::Starting { .. }
        | PostgresStatus::Unresponsive { .. }
        | PostgresStatus::Stopping => None,
    }
}
