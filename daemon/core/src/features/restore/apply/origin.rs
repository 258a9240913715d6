//! Commands that record where the first data directory of a cluster was restored from.

use crate::base::{MemberName, Rejected};
use crate::cluster::context::{Applied, EntryContext, record_history};
use crate::cluster::state::ClusterState;
use crate::features::history::entry::EventKind;
use crate::features::restore::state::origin::BackupOrigin;
use crate::features::settings::values::Settings;
use crate::features::snapshots::state::Origin;

pub(crate) fn from_snapshot(
    state: &mut ClusterState,
    at: EntryContext,
    member: &MemberName,
    origin: &Origin,
    settings: &Settings,
) -> Result<Applied, Rejected> {
    if state.origin.as_ref() == Some(origin) {
        return Ok(Applied::Unchanged);
    }
    let summary = adopt_settings(state, member, settings)?;
    state.origin = Some(origin.clone());
    let text = format!(
        "from snapshot {} of cluster {}; {summary}",
        origin.snapshot, origin.cluster
    );
    record_history(state, at, EventKind::Restored, Some(member), text);
    Ok(Applied::Changed)
}

pub(crate) fn from_backup(
    state: &mut ClusterState,
    at: EntryContext,
    member: &MemberName,
    origin: &BackupOrigin,
    settings: &Settings,
) -> Result<Applied, Rejected> {
    if state.backup_origin.as_deref() == Some(origin) {
        return Ok(Applied::Unchanged);
    }
    let summary = adopt_settings(state, member, settings)?;
    state.backup_origin = Some(Box::new(origin.clone()));
    let text = format!(
        "from backup {} in {}; {summary}",
        origin.backup, origin.repository
    );
    record_history(state, at, EventKind::Restored, Some(member), text);
    Ok(Applied::Changed)
}

/// Adopts the settings if they are valid for the current members, and describes the outcome.
/// Allowed only before the cluster is initialized.
fn adopt_settings(
    state: &mut ClusterState,
    member: &MemberName,
    settings: &Settings,
) -> Result<String, Rejected> {
    if state.system_identifier.is_some() || state.origin.is_some() || state.latest_epoch.is_some() {
        return Err(Rejected::InvalidState(
            "the cluster is already initialized".to_owned(),
        ));
    }
    if state.initializer.as_ref() != Some(member) {
        return Err(Rejected::InvalidState(format!(
            "{member} was not chosen to initialize the cluster"
        )));
    }
    let mut next = settings.clone();
    next.zones
        .retain(|name, _| state.members.contains_key(name));
    next.members
        .retain(|name, _| state.databases().any(|(existing, _)| existing == name));
    // The data is already local, so the new cluster does not follow a remote primary.
    next.standby_cluster = None;
    let problems = next.problems_among(&state.kinds());
    Ok(match problems.as_slice() {
        [] => {
            if next.preset != state.settings.preset {
                state.previous_lease = Some(state.longest_lease());
            }
            state.settings = next;
            "its settings are in force".to_owned()
        }
        problems => format!(
            "its settings are invalid for this cluster and were not applied: {}",
            problems.join("; ")
        ),
    })
}
