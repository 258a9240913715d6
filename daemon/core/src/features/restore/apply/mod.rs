//! Commands for an in-place restore of the cluster.
//!
//! Only one restore runs at a time. It does not affect the cluster until the restored copy is
//! verified, and it can be undone until it is confirmed.

pub(crate) mod origin;

use std::collections::BTreeMap;

use super::state::{PreRestoreState, Restore, RestoreSpec, RestoreStage, RestoredCopy};
use crate::base::lineage::{GenerationLineage, LineageRoot};
use crate::base::{
    Generation, Incarnation, Lsn, MemberName, Rejected, RequestId, SyncQuorum, SyncQuorumId,
    TimelineId,
};
use crate::cluster::context::{Applied, EntryContext, record_history, require_database};
use crate::cluster::state::ClusterState;
use crate::features::history::entry::EventKind;

/// Starts a restore. The chosen member then restores a copy.
pub(crate) fn begin(
    state: &mut ClusterState,
    at: EntryContext,
    id: &RequestId,
    spec: &RestoreSpec,
) -> Result<Applied, Rejected> {
    let refused = |reason: String| Err(Rejected::Refused(reason));
    if let Some(existing) = &state.restore {
        if existing.id == *id {
            return if existing.spec == *spec {
                Ok(Applied::Unchanged)
            } else {
                refused(format!(
                    "restore id {id} is already used by a different restore"
                ))
            };
        }
        if state.is_undo_in_progress() {
            return Err(Rejected::InvalidState(
                "the previous restore is still being undone".to_owned(),
            ));
        }
        if existing.is_open() {
            return refused(format!(
                "the restore to {} is not finished: run `clusterctl restore confirm` or \
                 `clusterctl restore undo` first",
                existing.spec.target
            ));
        }
    }
    require_database(state, &spec.member)?;
    if state.system_identifier.is_none() || state.latest_epoch.is_none() {
        return Err(Rejected::InvalidState(
            "the cluster has never had a primary, so there is nothing to restore".to_owned(),
        ));
    }
    if let Some(reason) = state.never_promoted(&spec.member) {
        return refused(format!(
            "{} {reason}: the member that restores the copy must be promotable",
            spec.member
        ));
    }
    state.restore = Some(Restore {
        id: id.clone(),
        spec: spec.clone(),
        at_unix_ms: at.unix_ms,
        index: at.index,
        stage: RestoreStage::Copying,
    });
    let text = format!("to {}, by {}", spec.target, spec.by);
    record_history(state, at, EventKind::Restore, Some(&spec.member), text).by(&spec.by);
    Ok(Applied::Changed)
}

fn current_restore<'a>(
    state: &'a mut ClusterState,
    id: &RequestId,
) -> Result<&'a mut Restore, Rejected> {
    match &mut state.restore {
        Some(restore) if restore.id == *id => Ok(restore),
        Some(_) | None => Err(Rejected::Refused(format!(
            "{id} is not the current restore"
        ))),
    }
}

/// Records that the copy is complete and ends at the recovery target.
pub(crate) fn copied(
    state: &mut ClusterState,
    at: EntryContext,
    id: &RequestId,
    member: &MemberName,
    copy: &RestoredCopy,
) -> Result<Applied, Rejected> {
    let is_known = state.ledger.position(copy.timeline, copy.end).is_some();
    let restore = current_restore(state, id)?;
    if restore.spec.member != *member {
        let restoring_member = &restore.spec.member;
        return Err(Rejected::Refused(format!(
            "the copy is being restored by {restoring_member}, not {member}"
        )));
    }
    match &restore.stage {
        RestoreStage::Copied(known) if known == copy => return Ok(Applied::Unchanged),
        RestoreStage::Copying => {}
        _ => {
            return Err(Rejected::InvalidState(format!(
                "restore {id} is not waiting for a copy"
            )));
        }
    }
    if !is_known {
        return Err(Rejected::Refused(format!(
            "the restored copy is on timeline {}, which is not in this cluster's history",
            copy.timeline
        )));
    }
    restore.stage = RestoreStage::Copied(copy.clone());
    let text = format!(
        "restored backup {} up to {} on timeline {}",
        copy.backup, copy.end, copy.timeline
    );
    record_history(state, at, EventKind::RestoreCopied, Some(member), text);
    Ok(Applied::Changed)
}

/// Aborts a restore that has not yet affected the cluster.
pub(crate) fn fail(
    state: &mut ClusterState,
    at: EntryContext,
    id: &RequestId,
    reason: &str,
) -> Result<Applied, Rejected> {
    let restore = current_restore(state, id)?;
    if !matches!(
        restore.stage,
        RestoreStage::Copying | RestoreStage::Copied(_)
    ) {
        return Err(Rejected::InvalidState(format!(
            "restore {id} can no longer be aborted"
        )));
    }
    let reason = reason.to_owned();
    restore.stage = RestoreStage::Failed {
        why: reason.clone(),
    };
    let member = restore.spec.member.clone();
    record_history(state, at, EventKind::RestoreFailed, Some(&member), reason);
    Ok(Applied::Changed)
}

/// Starts a new generation, for a restore or its undo. No epoch may be granted at this point.
pub(crate) fn switch_generation(
    state: &mut ClusterState,
    at: EntryContext,
    id: &RequestId,
) -> Result<Applied, Rejected> {
    if let Some(epoch_state) = state.granted() {
        return Err(Rejected::WrongPhase {
            epoch: epoch_state.epoch,
            phase: "granted".to_owned(),
            needed: "revoked or released",
        });
    }
    match current_restore(state, id)?.stage.clone() {
        RestoreStage::Copied(copy) => switch_to_copy(state, at, copy),
        RestoreStage::Undoing(before) => switch_back(state, at, before),
        _ => Err(Rejected::InvalidState(format!(
            "restore {id} is not ready to start a new generation"
        ))),
    }
}

fn switch_to_copy(
    state: &mut ClusterState,
    at: EntryContext,
    copy: RestoredCopy,
) -> Result<Applied, Rejected> {
    let (Some(restore), Some(epoch_state)) = (&mut state.restore, &state.latest_epoch) else {
        return Err(Rejected::InvalidState("there is no restore".to_owned()));
    };
    let (member, by) = (restore.spec.member.clone(), restore.spec.by.clone());
    let text = format!(
        "switched to the data restored to {} on timeline {}; the previous data is kept until \
         `clusterctl restore confirm`; by {by}",
        copy.end, copy.timeline
    );
    let (epoch, incarnation) = (epoch_state.epoch, copy.incarnation);
    // This quorum makes every failover depend on the copy until the new primary is activated.
    let only_copy = SyncQuorum {
        id: SyncQuorumId(state.last_quorum.0 + 1),
        epoch,
        k: 1,
        set: BTreeMap::from([(member.clone(), incarnation)]),
    };
    state.last_quorum = only_copy.id;
    let before = PreRestoreState {
        epoch,
        lineage: state.lineage.take().map(Box::new),
        live_quorums: std::mem::replace(&mut state.live_quorums, vec![only_copy]),
    };
    let lineage = GenerationLineage {
        after: epoch,
        root: LineageRoot::Place {
            timeline: copy.timeline,
            end: copy.end,
        },
        copy: Some((member.clone(), incarnation)),
    };
    restore.stage = RestoreStage::Turned { copy, before };
    begin_generation(state, lineage);
    record_history(state, at, EventKind::RestoreTurned, Some(&member), text).by(&by);
    Ok(Applied::Changed)
}

fn switch_back(
    state: &mut ClusterState,
    at: EntryContext,
    before: PreRestoreState,
) -> Result<Applied, Rejected> {
    if let Some(restore) = &mut state.restore {
        restore.stage = RestoreStage::Undone;
    }
    let lineage = GenerationLineage {
        after: state.epoch(),
        root: LineageRoot::Undone {
            epoch: before.epoch,
            lineage: before.lineage,
        },
        copy: None,
    };
    state.live_quorums = before.live_quorums;
    begin_generation(state, lineage);
    let text = format!("reverted to the data of epoch {}", before.epoch);
    record_history(state, at, EventKind::RestoreUndone, None, text);
    Ok(Applied::Changed)
}

pub(crate) fn begin_generation(state: &mut ClusterState, lineage: GenerationLineage) {
    state.lineage = Some(lineage);
    state.fast_forward = None;
    state.missing_told = None;
    if let Some(identity) = &mut state.identity {
        identity.generation = Generation(identity.generation.0 + 1);
    }
}

/// Makes the restore final. This requires an activated primary: before that, the restored data has
/// not been inspected, and if the primary has failed, the only restored copy may be lost while the
/// pre-restore data still exists.
pub(crate) fn confirm(
    state: &mut ClusterState,
    at: EntryContext,
    id: &RequestId,
    by: &str,
) -> Result<Applied, Rejected> {
    let is_open = state
        .granted()
        .is_some_and(|epoch_state| epoch_state.is_activated);
    let restore = current_restore(state, id)?;
    match &restore.stage {
        RestoreStage::Confirmed => return Ok(Applied::Unchanged),
        RestoreStage::Turned { .. } if is_open => {}
        _ => {
            return Err(Rejected::InvalidState(
                "cannot confirm the restore: the restored cluster has no running primary; \
                 use `clusterctl restore undo` to revert it"
                    .to_owned(),
            ));
        }
    }
    restore.stage = RestoreStage::Confirmed;
    let text = format!("the pre-restore data is discarded, by {by}");
    record_history(state, at, EventKind::RestoreConfirmed, None, text).by(by);
    Ok(Applied::Changed)
}

/// Cancels a restore that has not yet affected the cluster, or reverts one that has.
pub(crate) fn undo(
    state: &mut ClusterState,
    at: EntryContext,
    id: &RequestId,
    by: &str,
) -> Result<Applied, Rejected> {
    let restore = current_restore(state, id)?;
    let (stage, kind, text) = match &restore.stage {
        RestoreStage::Undoing(_) | RestoreStage::Undone => return Ok(Applied::Unchanged),
        RestoreStage::Copying | RestoreStage::Copied(_) => {
            let reason = format!("cancelled by {by}; the cluster is unchanged");
            let stage = RestoreStage::Failed {
                why: reason.clone(),
            };
            (stage, EventKind::RestoreFailed, reason)
        }
        RestoreStage::Turned { before, .. } => {
            let text = format!("by {by}; writes since the restore are discarded");
            (
                RestoreStage::Undoing(before.clone()),
                EventKind::RestoreUndo,
                text,
            )
        }
        RestoreStage::Confirmed => {
            return Err(Rejected::Refused(
                "cannot undo the restore: it was confirmed and the pre-restore data was \
                 discarded; run a new restore to an earlier point instead"
                    .to_owned(),
            ));
        }
        RestoreStage::Failed { why: reason } => {
            return Err(Rejected::Refused(format!(
                "there is nothing to undo, because the restore failed without changing the \
                 cluster: {reason}"
            )));
        }
    };
    restore.stage = stage;
    record_history(state, at, kind, None, text).by(by);
    Ok(Applied::Changed)
}

/// Called on activation. From then on, standbys derived from the restored copy are as valid as the
/// copy.
pub(crate) fn on_activation(state: &mut ClusterState) {
    if let Some(lineage) = &mut state.lineage {
        lineage.copy = None;
    }
}

/// Checks that a grant's start position belongs to the current generation, even in a forced
/// failover.
pub(crate) fn check_grant(
    state: &ClusterState,
    (member, incarnation): (&MemberName, Incarnation),
    position: (TimelineId, Lsn),
) -> Result<(), Rejected> {
    if state.is_current_generation((member, incarnation), position) {
        Ok(())
    } else {
        Err(Rejected::BadSeal {
            member: member.clone(),
            why: "its data directory belongs to another generation of the cluster".to_owned(),
        })
    }
}

/// Rejects a switchover or failover while a new generation is starting.
pub(crate) fn check_move(state: &ClusterState) -> Result<(), Rejected> {
    let is_turning = state
        .restore
        .as_ref()
        .is_some_and(Restore::needs_new_generation);
    if is_turning || state.awaited_copy().is_some() {
        Err(Rejected::Refused(
            "a cluster restore is in progress (see `clusterctl restore status`)".to_owned(),
        ))
    } else {
        Ok(())
    }
}
