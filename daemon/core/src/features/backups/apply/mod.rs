//! Commands for scheduled backup, verification and prune runs.
//!
//! Only one run of each kind is active at a time, and each scheduled time is handled once. A backup
//! is invalid if a new epoch began while it was taken.

pub(crate) mod catalog;

use super::restore_time;
use super::state::run::{
    BackupOutcome, BackupRun, BackupStage, MAX_RUN_ATTEMPTS, RUNS_KEPT, RunKind, Verification,
};
use crate::base::{MemberKind, MemberName, Rejected};
use crate::cluster::context::{Applied, EntryContext, record_history};
use crate::cluster::state::ClusterState;
use crate::features::history::detail::Detail;
use crate::features::history::entry::EventKind;

/// Starts a run. If two leaders propose the same run, the second proposal is rejected.
pub(crate) fn begin(
    state: &mut ClusterState,
    at: EntryContext,
    (kind, due_unix_ms): (RunKind, u64),
    backup_member: &MemberName,
    daemon_start: &str,
) -> Result<Applied, Rejected> {
    let member = state
        .members
        .get(backup_member)
        .ok_or_else(|| Rejected::UnknownMember(backup_member.clone()))?;
    if member.kind == MemberKind::Witness {
        return Err(Rejected::Refused(format!(
            "{backup_member} is a witness: it has no PostgreSQL"
        )));
    }
    if kind.schedule(&state.settings).is_off() && state.due_after_upgrade(kind).is_none() {
        return Err(Rejected::InvalidState(format!(
            "{} is no longer set",
            kind.key()
        )));
    }
    if state.followable().is_none() {
        return Err(Rejected::InvalidState(
            "cannot start a scheduled run: there is no primary".to_owned(),
        ));
    }
    let attempt = attempt(state.runs(kind).next_back(), kind, due_unix_ms)?;
    let epoch = state.epoch();
    state.backup_runs.push(BackupRun {
        index: at.index,
        what: kind,
        due_unix_ms,
        attempt,
        began_unix_ms: at.unix_ms,
        backup_member: backup_member.clone(),
        daemon_start: daemon_start.to_owned(),
        epoch,
        stage: BackupStage::Running,
    });
    trim_runs(state, kind);
    let text = format!("scheduled run, attempt {attempt} of {MAX_RUN_ATTEMPTS}");
    record_history(state, at, event_kinds(kind).0, Some(backup_member), text);
    Ok(Applied::Changed)
}

/// The attempt number of the next run for this scheduled time.
fn attempt(newest: Option<&BackupRun>, kind: RunKind, due_unix_ms: u64) -> Result<u32, Rejected> {
    let Some(newest) = newest else {
        return Ok(1);
    };
    if newest.is_open() {
        return Err(Rejected::Refused(format!(
            "{} is already running a {}; only one can run at a time",
            newest.backup_member,
            kind.as_str()
        )));
    }
    if newest.due_unix_ms < due_unix_ms {
        return Ok(1);
    }
    let is_same = newest.due_unix_ms == due_unix_ms;
    if is_same && newest.failed_at().is_some() && newest.attempt < MAX_RUN_ATTEMPTS {
        Ok(newest.attempt + 1)
    } else {
        Err(Rejected::Refused(format!(
            "this occurrence of {} has already been handled",
            kind.key()
        )))
    }
}

/// Removes the oldest runs of this kind, except the latest successful one.
fn trim_runs(state: &mut ClusterState, kind: RunKind) {
    while state.runs(kind).count() > RUNS_KEPT {
        let last_success = state.newest_success(kind).map(|run| run.index);
        let mut runs = state.backup_runs.iter();
        let is_removable =
            |run: &BackupRun| run.what == kind && Some(run.index) != last_success && !run.is_open();
        match runs.position(is_removable) {
            Some(oldest) => drop(state.backup_runs.remove(oldest)),
            None => break,
        }
    }
}

/// Records the end of a run. Idempotent.
pub(crate) fn end(
    state: &mut ClusterState,
    at: EntryContext,
    run: u64,
    member: &MemberName,
    outcome: &BackupOutcome,
) -> Result<Applied, Rejected> {
    let epoch = state.epoch();
    let backup_run = state
        .backup_runs
        .iter_mut()
        .find(|candidate| candidate.index == run);
    let Some(backup_run) = backup_run else {
        return Err(Rejected::Refused(format!(
            "no run began at log index {run}"
        )));
    };
    if backup_run.backup_member != *member {
        return Err(Rejected::Refused(format!(
            "the {} at log index {run} is run by {}, not {member}",
            backup_run.what.as_str(),
            backup_run.backup_member
        )));
    }
    if let Some((_, recorded)) = backup_run.ended() {
        return if recorded == outcome {
            Ok(Applied::Unchanged)
        } else {
            Err(Rejected::Refused(format!(
                "the {} at log index {run} has already ended",
                backup_run.what.as_str()
            )))
        };
    }
    if !outcome.matches_kind(backup_run.what) {
        return Err(Rejected::Refused(format!(
            "invalid outcome for a {} run",
            backup_run.what.as_str()
        )));
    }
    let outcome = match outcome {
        BackupOutcome::Stored { id, .. } if backup_run.epoch != epoch => {
            // A backup taken across a change of primary may mix two histories.
            BackupOutcome::Failed {
                why: format!(
                    "the primary changed during the backup (epoch {} to {epoch}): {id} is in the \
                     repository but does not count as a successful backup",
                    backup_run.epoch
                ),
            }
        }
        BackupOutcome::Stored { .. }
        | BackupOutcome::Failed { .. }
        | BackupOutcome::Verified(_)
        | BackupOutcome::Pruned { .. } => outcome.clone(),
    };
    let (_, completed, failed) = event_kinds(backup_run.what);
    let (event, text) = match (&outcome, outcome.failure()) {
        (_, Some(error)) => (failed, error),
        (BackupOutcome::Stored { id, bytes }, None) => (completed, format!("{id}, {bytes} bytes")),
        (BackupOutcome::Pruned { what }, None) => (completed, what.clone()),
        (BackupOutcome::Verified(verification), None) => {
            (completed, describe_verification(verification))
        }
        (BackupOutcome::Failed { why: error }, None) => (failed, error.clone()),
    };
    let rto_ms = match &outcome {
        BackupOutcome::Verified(it) if event == EventKind::VerifyCompleted => it.rto_ms,
        _ => None,
    };
    let backup_member = backup_run.backup_member.clone();
    backup_run.stage = BackupStage::Ended {
        at_unix_ms: at.unix_ms,
        outcome,
    };
    record_history(state, at, event, Some(&backup_member), text)
        .with(rto_ms.map_or(Detail::Plain, Detail::RestoreTime));
    Ok(Applied::Changed)
}

/// The events for the start, the completion and the failure of a run.
fn event_kinds(kind: RunKind) -> (EventKind, EventKind, EventKind) {
    use EventKind::*;
    match kind {
        RunKind::Backup => (Backup, BackupCompleted, BackupFailed),
        RunKind::Verify => (Verify, VerifyCompleted, VerifyFailed),
        RunKind::Prune => (Prune, PruneCompleted, PruneFailed),
    }
}

fn describe_verification(verification: &Verification) -> String {
    let rto = restore_time::suffix(verification.rto_ms);
    format!(
        "{} {}, level {}, {} bytes{rto}",
        verification.verdict.as_str(),
        verification.backup.as_deref().unwrap_or_default(),
        verification.level.as_str(),
        verification.bytes
    )
}
