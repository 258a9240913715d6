//! Cluster snapshots: chooses the member that takes one, and fails it if that member becomes
//! unreachable.

use std::time::Duration;

use crate::base::MemberName;
use crate::cluster::command::Command;
use crate::cluster::reason::Reason;
use crate::cluster::verdict::{Verdict, propose};
use crate::cluster::view::ClusterView;
use crate::features::backups::runner::{self, CopyJob};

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
    if view.silent_for(&snapshot.backup_member) < UNREACHABLE_LIMIT {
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

/// Chooses the member that takes a snapshot: the requested one, or else the best one.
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

    if let Some(name) = wanted {
        if !view.state.members.contains_key(name) {
            return Err(format!("{name} is not a cluster member"));
        }
        let is_avoided =
            view.is_corrupt(name) && runner::has_intact_alternative(view, CopyJob::Snapshot, name);
        return match runner::copy_cost(view, name) {
            _ if is_avoided => Err(format!("the data of {name} is corrupt")),
            Some(_) => Ok(name.clone()),
            None => Err(format!(
                "{name} is neither the primary nor a streaming standby"
            )),
        };
    }
    // The first standby wins a tie, so that the choice does not follow the Raft leader.
    let first = runner::able(view, CopyJob::Snapshot)
        .map(|report| &report.member)
        .min_by_key(|name| runner::copy_cost(view, name));
    runner::choose(view, CopyJob::Snapshot, first)
        .map(|report| report.member.clone())
        .ok_or_else(|| "no member is available as a snapshot source".to_owned())
}
