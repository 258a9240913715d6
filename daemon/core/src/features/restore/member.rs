//! A member's steps in an in-place restore and its undo.
//!
//! No data is destroyed. The pre-restore data directory is moved aside unchanged and kept until the
//! restore is confirmed.

use super::state::{Restore, RestoreStage};
use crate::base::{Epoch, EpochState};
use crate::cluster::action::{Action, MemberVerdict, act, idle};
use crate::cluster::reason::Reason;
use crate::cluster::view::MemberView;
use crate::features::failover::member::quarantine;
use crate::features::replication::overwrite::{self, ReplacedData};

/// The member's data directory swap for a restore or undo. It precedes any other use of the
/// directory.
pub fn member_step(view: &MemberView) -> Option<MemberVerdict> {
    let restore = view.state.restore.as_ref()?;
    if quarantine::unreleased(view).is_some() {
        return None;
    }
    match &restore.stage {
        RestoreStage::Turned { .. } => take_copy(view, restore),
        RestoreStage::Undone => {
            let previous_data = view.durable.previous_data.as_ref()?;
            (previous_data.restore == restore.id)
                .then(|| act(Action::ReinstatePreviousData, Reason::ReinstatePreviousData))
        }
        RestoreStage::Copying
        | RestoreStage::Copied(_)
        | RestoreStage::Undoing(_)
        | RestoreStage::Confirmed
        | RestoreStage::Failed { .. } => None,
    }
}

/// Installs the restored copy on the member that prepared it.
fn take_copy(view: &MemberView, restore: &Restore) -> Option<MemberVerdict> {
    let (member, incarnation) = view.state.awaited_copy()?;
    if member != view.me || view.durable.incarnation == Some(*incarnation) {
        return None;
    }
    let moved_aside = view.durable.previous_data.as_ref();
    if moved_aside.is_some_and(|previous_data| previous_data.restore == restore.id) {
        let take = Action::InstallRestoredData {
            incarnation: *incarnation,
        };
        return Some(act(take, Reason::InstallRestoredData));
    }
    Some(save_previous_data(view, restore))
}

/// Moves the data directory aside, after removing one that an earlier restore left there.
fn save_previous_data(view: &MemberView, restore: &Restore) -> MemberVerdict {
    match view.durable.previous_data {
        Some(_) => act(Action::RemovePreviousData, Reason::RemovePreviousData),
        None => act(
            Action::SavePreviousData {
                restore: restore.id.clone(),
            },
            Reason::SavePreviousData,
        ),
    }
}

/// Protects pre-restore data from a rewind or clone by moving it aside before following the
/// restored primary.
pub fn preserve_old_data(view: &MemberView, epoch_state: &EpochState) -> Option<MemberVerdict> {
    let restore = view.state.restore.as_ref()?;
    let lineage = view.state.lineage.as_ref()?;
    let is_unconfirmed = matches!(
        restore.stage,
        RestoreStage::Turned { .. } | RestoreStage::Undoing(_)
    );
    let has_followed = view.durable.line.unwrap_or(Epoch::NONE) > lineage.after;
    if !is_unconfirmed || has_followed || view.durable.incarnation.is_none() {
        return None;
    }
    Some(
        overwrite::obstacle(view, epoch_state)
            .map_or_else(|| save_previous_data(view, restore), idle),
    )
}

/// Removes the pre-restore data directory once it is no longer needed and the member is healthy.
pub fn clean_up(view: &MemberView, verdict: &MemberVerdict) -> Option<MemberVerdict> {
    let previous_data = view.durable.previous_data.as_ref()?;
    let is_healthy = matches!(verdict.reason, Reason::Serving(_) | Reason::Following(..));
    let restore = view.state.restore.as_ref();
    let is_needed = restore
        .is_some_and(|restore| restore.id == previous_data.restore && restore.is_open())
        || view.state.upgrades.latest.as_ref().is_some_and(|upgrade| {
            [upgrade.id.clone(), upgrade.undo_id()].contains(&previous_data.restore)
                && upgrade.stage.keeps_previous_data()
        });
    // A member of a standby cluster counts as following before it has received anything.
    let is_verified = view.state.settings.standby_cluster.is_none()
        || overwrite::replaced_data(view.state, view.postgres, None) == ReplacedData::Redundant;
    (is_healthy && is_verified && verdict.action == Action::Idle && !is_needed)
        .then(|| act(Action::RemovePreviousData, Reason::RemovePreviousData))
}
