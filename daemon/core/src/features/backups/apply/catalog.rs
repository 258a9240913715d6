//! Updates the replicated backup catalog.

use crate::cluster::context::{Applied, changed};
use crate::cluster::state::ClusterState;
use crate::features::backups::state::catalog::{BACKUPS_KEPT, CataloguedBackup};

pub(crate) fn update(
    state: &mut ClusterState,
    stored: &[CataloguedBackup],
    gone: &[String],
) -> Applied {
    let is_reported =
        |backup: &CataloguedBackup| stored.iter().any(|reported| reported.id == backup.id);
    let existing = state.catalogue.iter();
    let kept = existing.filter(|backup| !is_reported(backup) && !gone.contains(&backup.id));
    // A report may have waited while an upgrade or its undo replaced the database.
    let major = state.upgrades.major;
    let stored = stored
        .iter()
        .filter(|it| major.is_none_or(|major| major == it.major));
    let mut next: Vec<CataloguedBackup> = kept.chain(stored).cloned().collect();
    next.sort_by(|one, other| (one.ended_unix_ms, &one.id).cmp(&(other.ended_unix_ms, &other.id)));
    next.drain(..next.len().saturating_sub(BACKUPS_KEPT));
    let is_new = state.catalogue != next;
    state.catalogue = next;
    changed(is_new)
}
