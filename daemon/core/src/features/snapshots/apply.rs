//! Commands for cluster snapshots, and for bootstrapping a cluster from one.
//!
//! Only one snapshot is taken at a time, and it is invalid if a new epoch begins before it
//! completes.

use std::collections::BTreeMap;

use super::commands::SnapshotSpec;
use super::state::{
    FILES_KEPT, MemberPart, SNAPSHOTS_KEPT, Snapshot, SnapshotFile, SnapshotId, Stage,
};
use crate::base::{MemberKind, MemberName, Rejected};
use crate::cluster::context::{Applied, EntryContext, changed, record_history};
use crate::cluster::state::ClusterState;
use crate::features::history::entry::EventKind;

/// Starts a snapshot on the named member.
pub(crate) fn begin(
    state: &mut ClusterState,
    at: EntryContext,
    id: &SnapshotId,
    spec: &SnapshotSpec,
) -> Result<Applied, Rejected> {
    let SnapshotSpec {
        backup_member,
        recipients,
        by,
    } = spec;
    if let Some(existing) = state.snapshots.get(id) {
        return if existing.backup_member == *backup_member && existing.recipients == *recipients {
            Ok(Applied::Unchanged)
        } else {
            Err(Rejected::Refused(format!(
                "snapshot id {id} is already used by a different snapshot"
            )))
        };
    }
    let open = state.snapshots.iter().find(|(_, entry)| entry.is_open());
    if let Some((open, snapshot)) = open {
        return Err(Rejected::Refused(format!(
            "snapshot {open} is being taken by {}; only one can run at a time",
            snapshot.backup_member
        )));
    }
    let member = state
        .members
        .get(backup_member)
        .ok_or_else(|| Rejected::UnknownMember(backup_member.clone()))?;
    if member.kind == MemberKind::Witness {
        return Err(Rejected::Refused(format!(
            "{backup_member} is a witness: it has no PostgreSQL"
        )));
    }
    if state
        .granted()
        .is_none_or(|epoch_state| epoch_state.fork.is_none())
    {
        return Err(Rejected::InvalidState(
            "cannot take a snapshot: there is no primary".to_owned(),
        ));
    }
    let snapshot = Snapshot {
        by: by.clone(),
        at_unix_ms: at.unix_ms,
        index: at.index,
        backup_member: backup_member.clone(),
        epoch: state.epoch(),
        recipients: recipients.clone(),
        asked: state.members.keys().cloned().collect(),
        parts: BTreeMap::new(),
        stage: Stage::Processing,
    };
    state.snapshots.insert(id.clone(), snapshot);
    trim_snapshots(state);
    record_history(
        state,
        at,
        EventKind::Snapshot,
        Some(backup_member),
        format!("{id}, by {by}"),
    )
    .by(by);
    Ok(Applied::Changed)
}

/// Removes the oldest finished snapshots. The one in progress, if any, is kept.
fn trim_snapshots(state: &mut ClusterState) {
    while state.snapshots.len() > SNAPSHOTS_KEPT {
        let ended = state.snapshots.iter().filter(|(_, entry)| !entry.is_open());
        let oldest = ended.min_by_key(|(_, entry)| entry.index);
        match oldest.map(|(id, _)| id.clone()) {
            Some(id) => state.snapshots.remove(&id),
            None => break,
        };
    }
}

fn open<'a>(state: &'a mut ClusterState, id: &SnapshotId) -> Result<&'a mut Snapshot, Rejected> {
    match state.snapshots.get_mut(id) {
        Some(snapshot) if snapshot.is_open() => Ok(snapshot),
        Some(snapshot) => Err(Rejected::Refused(format!(
            "snapshot {id} is already {}",
            snapshot.status().0.as_str()
        ))),
        None => Err(Rejected::Refused(format!("there is no snapshot {id}"))),
    }
}

/// Adds a member's part to the snapshot.
pub(crate) fn describe(
    state: &mut ClusterState,
    id: &SnapshotId,
    member: &MemberName,
    part: &MemberPart,
) -> Result<Applied, Rejected> {
    let snapshot = open(state, id)?;
    if !snapshot.asked.contains(member) {
        return Err(Rejected::UnknownMember(member.clone()));
    }
    let before = snapshot.parts.insert(member.clone(), part.clone());
    Ok(changed(before.as_ref() != Some(part)))
}

/// Records the completed file. The member's older files beyond the retention limit expire only
/// here, once the new file is verified.
pub(crate) fn complete(
    state: &mut ClusterState,
    at: EntryContext,
    id: &SnapshotId,
    member: &MemberName,
    file: &SnapshotFile,
) -> Result<Applied, Rejected> {
    let epoch = state.epoch();
    if let Some(existing) = state.snapshots.get(id)
        && existing.file() == Some(file)
    {
        return Ok(Applied::Unchanged);
    }
    let snapshot = open(state, id)?;
    if snapshot.backup_member != *member {
        return Err(Rejected::Refused(format!(
            "snapshot {id} is being taken by {}, not {member}",
            snapshot.backup_member
        )));
    }
    if snapshot.epoch != epoch {
        // A backup taken across a failover may mix two histories.
        return Err(Rejected::WrongEpoch {
            given: snapshot.epoch,
            due: epoch,
        });
    }
    if !snapshot.parts.contains_key(&snapshot.backup_member) {
        return Err(Rejected::Refused(format!(
            "{} has not added its part of snapshot {id}",
            snapshot.backup_member
        )));
    }
    snapshot.stage = Stage::Completed(file.clone());
    let backup_member = snapshot.backup_member.clone();
    let mut kept: Vec<&mut Snapshot> = state
        .snapshots
        .values_mut()
        .filter(|entry| entry.backup_member == backup_member && entry.file().is_some())
        .collect();
    kept.sort_by_key(|entry| std::cmp::Reverse(entry.index));
    for old in kept.into_iter().skip(FILES_KEPT) {
        old.stage = Stage::Gone {
            why: format!("{backup_member} keeps the files of its newest {FILES_KEPT} snapshots"),
        };
    }
    let text = format!("{id}, {} bytes", file.bytes);
    record_history(
        state,
        at,
        EventKind::SnapshotCompleted,
        Some(&backup_member),
        text,
    );
    Ok(Applied::Changed)
}

/// Aborts a snapshot. This has no effect if the snapshot has already completed.
pub(crate) fn fail(
    state: &mut ClusterState,
    at: EntryContext,
    id: &SnapshotId,
    reason: &str,
) -> Result<Applied, Rejected> {
    let snapshot = open(state, id)?;
    snapshot.stage = Stage::Failed {
        why: reason.to_owned(),
    };
    let backup_member = snapshot.backup_member.clone();
    let text = format!("{id}: {reason}");
    record_history(
        state,
        at,
        EventKind::SnapshotFailed,
        Some(&backup_member),
        text,
    );
    Ok(Applied::Changed)
}

/// Records that a snapshot's file no longer exists.
pub(crate) fn lose(
    state: &mut ClusterState,
    at: EntryContext,
    id: &SnapshotId,
    reason: &str,
) -> Result<Applied, Rejected> {
    let found = state.snapshots.get_mut(id);
    let Some(snapshot) = found.filter(|snapshot| snapshot.file().is_some()) else {
        return Err(Rejected::Refused(format!("snapshot {id} has no file")));
    };
    snapshot.stage = Stage::Gone {
        why: reason.to_owned(),
    };
    let backup_member = snapshot.backup_member.clone();
    let text = format!("{id}: {reason}");
    record_history(
        state,
        at,
        EventKind::SnapshotMissing,
        Some(&backup_member),
        text,
    );
    Ok(Applied::Changed)
}
