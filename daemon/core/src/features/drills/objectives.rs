//! Compares recovery objectives (RTO, RPO, backup age, verification age) with measured values.
//!
//! The caller passes in the current time and the archive's progress.

use crate::cluster::state::ClusterState;
use crate::features::backups::state::run::{BackupOutcome, RunKind};
use crate::features::history::entry::HISTORY_KEPT;
use crate::features::history::primary_change::{Estimate, Progress};
use crate::features::sites::state::{HandoffStep, StepState, TestRestore};
use crate::legacy::stored_text;

/// How far the clocks of two hosts may differ before an age between them counts as unknown.
const MAX_CLOCK_SKEW_MS: u64 = 60_000;

/// One recovery objective and its measurement.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Objective {
    /// The objective's name.
    pub name: &'static str,
    /// The configured limit in milliseconds, or `None` if it is not set.
    pub limit_ms: Option<u64>,
    /// The measured value in milliseconds, or `None` if there is no measurement yet.
    pub measured_ms: Option<u64>,
    /// The time of the measurement or, for an age, the time that it counts from, in Unix
    /// milliseconds.
    pub at_unix_ms: Option<u64>,
    /// When the breach began, in Unix milliseconds. `None` if the objective is met or never was.
    pub since_unix_ms: Option<u64>,
    /// A description of what was measured, or of why there is no measurement.
    pub description: String,
    /// Whether the objective is met.
    pub verdict: ObjectiveStatus,
}

/// Whether an objective is met.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ObjectiveStatus {
    /// The measured value is within the limit.
    Ok,
    /// The measured value exceeds the limit.
    Breached,
    /// There is no measurement yet, or only a bound that decides nothing. Age objectives report
    /// `Breached` instead.
    NotMeasured,
    /// No limit is configured.
    NotSet,
}

impl ObjectiveStatus {
    /// The name shown in output.
    pub fn as_str(self) -> &'static str {
        match self {
            ObjectiveStatus::Ok => "ok",
            ObjectiveStatus::Breached => "breached",
            ObjectiveStatus::NotMeasured => "not measured",
            ObjectiveStatus::NotSet => "not set",
        }
    }
}

#[derive(Clone, Copy)]
enum Measured {
    /// The duration of an operation, and its end time.
    Took { ms: u64, at_unix_ms: u64 },
    /// An age, counted from this time.
    Since(u64),
}

/// Evaluates all objectives. All commits before `recoverable_unix_ms` are in the repository.
/// `manually_verified_unix_ms` is the last success of `clusterctl backup verify`.
pub fn objectives(
    state: &ClusterState,
    recoverable_unix_ms: Option<u64>,
    manually_verified_unix_ms: Option<u64>,
    now_unix_ms: u64,
) -> Vec<Objective> {
    let limits = &state.settings.recovery;

    let protection = handoff_test_restore(state);
    let restore = last_restore(state, protection);
    let backup = newest_backup(state, protection.is_some());
    let verification = state.newest_success(RunKind::Verify);
    let scheduled_at = verification.and_then(|run| run.ended()).map(|(at, _)| at);
    let verified_at = scheduled_at
        .max(protection.map(|(at, _)| at))
        .max(manually_verified_unix_ms);
    vec![
        failover_objective(state, now_unix_ms),
        evaluate(
            "rto-restore",
            limits.rto_ms,
            restore.as_ref().map(|result| result.0),
            restore.map_or_else(
                || "no verification at level start has completed a restore".to_owned(),
                |result| result.1,
            ),
            ObjectiveStatus::NotMeasured,
            now_unix_ms,
        ),
        evaluate(
            "rpo-archive",
            limits.rpo_ms,
            recoverable_unix_ms.map(Measured::Since),
            match recoverable_unix_ms {
                Some(_) => "latest commit known to be archived".to_owned(),
                None => "archiving progress is unknown".to_owned(),
            },
            ObjectiveStatus::NotMeasured,
            now_unix_ms,
        ),
        evaluate(
            "backup-age",
            limits.backup_age_ms,
            backup.map(|(began, _)| Measured::Since(began)),
            backup
                .map_or("no scheduled backup is stored", |(_, name)| name)
                .to_owned(),
            ObjectiveStatus::Breached,
            now_unix_ms,
        ),
        evaluate(
            "verification-age",
            limits.verification_age_ms,
            verified_at.map(Measured::Since),
            match verification {
                _ if verified_at != scheduled_at && verified_at == manually_verified_unix_ms => {
                    "on request".to_owned()
                }
                _ if verified_at != scheduled_at => "after the promotion of this site".to_owned(),
                Some(run) => format!("by {}", run.backup_member),
                None => "no scheduled verification has succeeded".to_owned(),
            },
            ObjectiveStatus::Breached,
            now_unix_ms,
        ),
    ]
}

fn evaluate(
    name: &'static str,
    limit_ms: Option<u64>,
    measured: Option<Measured>,
    description: String,
    missing: ObjectiveStatus,
    now_unix_ms: u64,
) -> Objective {
    if let Some(Measured::Since(from)) = measured
        && from > now_unix_ms.saturating_add(MAX_CLOCK_SKEW_MS)
    {
        let description = format!("{description}: its time is in the future, so check the clocks");
        return evaluate(
            name,
            limit_ms,
            None,
            description,
            ObjectiveStatus::NotMeasured,
            now_unix_ms,
        );
    }
    let (measured_ms, at_unix_ms) = match measured {
        None => (None, None),
        Some(Measured::Took { ms, at_unix_ms }) => (Some(ms), Some(at_unix_ms)),
        Some(Measured::Since(from)) => (Some(now_unix_ms.saturating_sub(from)), Some(from)),
    };
    let verdict = match (limit_ms, measured_ms) {
        (None, _) => ObjectiveStatus::NotSet,
        (Some(_), None) => missing,
        (Some(limit), Some(measured)) if measured > limit => ObjectiveStatus::Breached,
        (Some(_), Some(_)) => ObjectiveStatus::Ok,
    };
    let since_unix_ms = match (verdict, measured) {
        (ObjectiveStatus::Breached, Some(Measured::Took { at_unix_ms, .. })) => Some(at_unix_ms),
        (ObjectiveStatus::Breached, Some(Measured::Since(from))) => {
            Some(from.saturating_add(limit_ms.unwrap_or(0)))
        }
        (
            ObjectiveStatus::Breached
            | ObjectiveStatus::Ok
            | ObjectiveStatus::NotMeasured
            | ObjectiveStatus::NotSet,
            _,
        ) => None,
    };
    Objective {
        name,
        limit_ms,
        measured_ms,
        at_unix_ms,
        since_unix_ms,
        description,
        verdict,
    }
}

/// Compares the RTO with the outage of the latest unplanned change of primary.
fn failover_objective(state: &ClusterState, now_unix_ms: u64) -> Objective {
    let limit_ms = state.settings.recovery.rto_ms;
    let missing = ObjectiveStatus::NotMeasured;
    let objective = |measured, text| {
        evaluate(
            "rto-failover",
            limit_ms,
            measured,
            text,
            missing,
            now_unix_ms,
        )
    };
    let Some(change) = state.last_unplanned_change() else {
        let text = if state.history.len() < HISTORY_KEPT {
            "no failover has occurred"
        } else {
            "no failover in the retained history"
        };
        return objective(None, text.to_owned());
    };
    let outage = change.outage_at(now_unix_ms);
    let extent = match (change.progress, outage) {
        (Progress::Completed, Estimate::Measured(_)) => "including detection".to_owned(),
        (Progress::Completed, _) => "excluding detection".to_owned(),
        (progress, _) => progress.to_string(),
    };
    let drill = change.drill.map_or("", |_| " in a drill");
    let text = format!("{}{drill}, {extent}: {}", change.kind, change.describe());
    let at_unix_ms = change
        .activation
        .map_or(change.began_unix_ms, |end| end.at_unix_ms);
    let mut objective = objective(
        outage.ms().map(|ms| Measured::Took { ms, at_unix_ms }),
        text,
    );
    if limit_ms.is_some_and(|limit| outage.is_within(limit).is_none()) {
        objective.verdict = missing;
    }
    objective
}

/// The start and name of the newest scheduled backup, or of the one that has protected a promoted
/// site. That one began after the promotion.
fn newest_backup(state: &ClusterState, is_protected: bool) -> Option<(u64, &str)> {
    let scheduled = state.stored_backup().and_then(|run| match run.ended()? {
        (_, BackupOutcome::Stored { id, .. }) => Some((run.began_unix_ms, id.as_str())),
        _ => None,
    });
    let handoff = state.site.handoff.as_ref().filter(|_| is_protected);
    let promoted = handoff.and_then(|it| match it.steps.get(&HandoffStep::Promotion)? {
        StepState::Done { at_unix_ms, .. } => {
            Some((*at_unix_ms, "after the promotion of this site"))
        }
        StepState::Running { .. } | StepState::Failed { .. } => None,
    });
    scheduled.max(promoted)
}

/// The end time and the duration of the test restore that completed the latest handoff.
fn handoff_test_restore(state: &ClusterState) -> Option<(u64, Option<u64>)> {
    let steps = &state.site.handoff.as_ref()?.steps;
    match steps.get(&HandoffStep::Protection)? {
        StepState::Done {
            at_unix_ms,
            detail,
            test_restore,
        } => {
            let decoded = || stored_text::test_restore(HandoffStep::Protection, true, detail);
            match test_restore.unwrap_or_else(decoded) {
                TestRestore::Passed { rto_ms } => Some((*at_unix_ms, rto_ms)),
                TestRestore::NotRun | TestRestore::Failed => None,
            }
        }
        StepState::Running { .. } | StepState::Failed { .. } => None,
    }
}

/// The duration and description of the latest test restore, scheduled or of a handoff.
fn last_restore(
    state: &ClusterState,
    handoff: Option<(u64, Option<u64>)>,
) -> Option<(Measured, String)> {
    let handoff = handoff.and_then(|(at_unix_ms, rto_ms)| {
        let ms = rto_ms?;
        let description =
            "test restore after the promotion of this site, until the first answered query";
        Some((Measured::Took { ms, at_unix_ms }, description.to_owned()))
    });
    let both = last_scheduled_restore(state).into_iter().chain(handoff);
    both.max_by_key(|(measured, _)| match *measured {
        Measured::Took { at_unix_ms, .. } | Measured::Since(at_unix_ms) => at_unix_ms,
    })
}

/// The duration and description of the latest verification restore that answered a query.
fn last_scheduled_restore(state: &ClusterState) -> Option<(Measured, String)> {
    state
        .backup_runs
        .iter()
        .rev()
        .find_map(|run| match run.ended() {
            Some((at, BackupOutcome::Verified(verification))) => {
                let backup = verification.backup.as_deref().unwrap_or("(none)");
                let description = format!(
                    "restore of {backup} on {}, until the first answered query",
                    run.backup_member
                );
                let measured = Measured::Took {
                    ms: verification.rto_ms?,
                    at_unix_ms: at,
                };
                Some((measured, description))
            }
            Some(_) | None => None,
        })
}
