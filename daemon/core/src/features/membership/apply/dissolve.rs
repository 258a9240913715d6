//! Ends a cluster whose primary continues as an unmanaged server.
//!
//! That server holds no lease, so no member may ever be promoted again. The entry also proves who
//! the last primary is: it applies only to the holder of the latest epoch, and no grant follows it.

use crate::base::{MemberName, Rejected};
use crate::cluster::command::Command;
use crate::cluster::conflicts::describe_obstacle;
use crate::cluster::context::{Applied, EntryContext, record_history};
use crate::cluster::state::ClusterState;
use crate::features::history::entry::EventKind;
use crate::features::planned_work::state::Pause;

pub(crate) fn dissolve(
    state: &mut ClusterState,
    at: EntryContext,
    member: &MemberName,
    by: &str,
) -> Result<Applied, Rejected> {
    let refuse = |text: String| Err(Rejected::Refused(text));
    match state.granted().filter(|epoch| epoch.is_activated) {
        Some(epoch) if epoch.holder == *member => {}
        Some(epoch) => return refuse(format!("{} is the primary, not {member}", epoch.holder)),
        None => return refuse("the cluster has no primary".to_owned()),
    }
    if let Some(open) = state.open_restore().or_else(|| state.open_upgrade()) {
        return refuse(describe_obstacle(&open, false));
    }
    if !state.open_requests().is_empty() {
        return refuse("an operation is in progress; see `clusterctl status`".to_owned());
    }
    if state.site.pairing.is_some() {
        return refuse("another site could take over; run `clusterctl site unpair`".to_owned());
    }
    state.last_primary = Some(member.clone());
    // The members then start and replace nothing by themselves.
    state.pause = Some(Pause {
        by: by.to_owned(),
        at_unix_ms: at.unix_ms,
    });
    let text = format!("{by}: the cluster is dissolved");
    record_history(state, at, EventKind::Paused, Some(member), text).by(by);
    Ok(Applied::Changed)
}

/// A dissolved cluster accepts only what its members need to stop, and to record requests.
pub(crate) fn check_not_dissolved(state: &ClusterState, command: &Command) -> Result<(), Rejected> {
    let is_harmless = matches!(
        command,
        Command::Noop { .. } | Command::Release { .. } | Command::Security(_)
    );
    match &state.last_primary {
        Some(member) if !is_harmless => Err(Rejected::Refused(format!(
            "the cluster is dissolved, and {member} continues without it"
        ))),
        Some(_) | None => Ok(()),
    }
}
