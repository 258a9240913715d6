//! Recovers typed values from the sentences in which feature versions below 17 store them.
//!
//! A cluster writes that form until it has recorded version 17, and then [`migrate`] converts it.

use crate::base::{Cause, units};
use crate::cluster::state::ClusterState;
use crate::features::history::detail::{Detail, PossibleLoss};
use crate::features::history::entry::{EventKind, HistoryEntry};
use crate::features::planned_work::state::maintenance;
use crate::features::planned_work::state::request::RequestType;
use crate::features::sites::state::{HandoffStep, TestRestore};

/// Begins the result of a drill or a snapshot that an operator cancelled.
pub const CANCELLED_BY: &str = "cancelled by ";

/// Whether a failed drill or snapshot was cancelled.
pub fn is_cancellation(result: &str) -> bool {
    result.starts_with(CANCELLED_BY)
}

/// Gives each entry that lacks them its actor and its detail.
pub(crate) fn migrate(state: &mut ClusterState) {
    let mut history = std::mem::take(&mut state.history);
    for entry in history.iter_mut().filter(|entry| entry.detail.is_none()) {
        entry.by = actor(entry, state).map(str::to_owned);
        entry.detail = Some(detail(&entry.what, &entry.reason));
    }
    state.history = history;
}

/// The facts in the text of an event. A text that is not recognized states none.
pub(crate) fn detail(kind: &EventKind, text: &str) -> Detail {
    use EventKind::*;
    let found = match kind {
        Revoked | Released => Some(Detail::Ended(Cause::from_text(text))),
        Granted => Some(grant(text)),
        Activated | RuleProposed | RuleActivated => sync_quorum(text),
        CommitsOverridden if text.starts_with("no synchronous_commit override") => {
            Some(Detail::OverridesEnded)
        }
        Request => request_type(text).map(Detail::Request),
        RequestEnded if is_success(text) => request_type(text).map(Detail::RequestSucceeded),
        RequestEnded => request_type(text).map(Detail::RequestFailed),
        MaintenanceEnded if text == maintenance::Maintenance::BY_EXPIRY => Some(Detail::Expired),
        VerifyCompleted => restore_time_ms(text).map(Detail::RestoreTime),
        Upgrade | UpgradeUndo | UpgradeConfirmed | UpgradeFailed => upgrade_stage(text),
        SiteDemotion | SitePromotion if text.starts_with("site switchover") => {
            Some(Detail::SiteSwitchover)
        }
        SiteDemoted if text.starts_with("the other site has all WAL") => Some(Detail::Lossless),
        SitePromotion | QuorumRecovered if text.ends_with("; data loss: none") => {
            Some(Detail::Lossless)
        }
        HandoffStepCompleted | HandoffFailed => handoff_step(text, *kind == HandoffStepCompleted),
        ProblemStarted | ProblemEnded => {
            let parts = text.split_once(": ");
            parts.map(|(code, _)| Detail::Problem(code.to_owned()))
        }
        _ => None,
    };
    found.unwrap_or_default()
}

fn grant(text: &str) -> Detail {
    let (cause, loss) = text.split_once("; may be lost: ").unzip();
    let loss = loss.map(|text| PossibleLoss {
        period_ms: loss_period_ms(text),
        description: text.to_owned(),
    });
    Detail::Granted(Cause::from_text(cause.unwrap_or(text)), loss)
}

/// The period in `commits that NAME acknowledged in the last 1.5 s`, if that is the whole text.
fn loss_period_ms(text: &str) -> Option<u64> {
    let (_, period) = text
        .strip_prefix("commits that ")?
        .split_once(" in the last ")?;
    let (seconds, tenths) = period.strip_suffix(" s")?.split_once('.')?;
    let (seconds, tenths) = (seconds.parse::<u32>().ok()?, tenths.parse::<u8>().ok()?);
    Some(u64::from(seconds) * 1000 + u64::from(tenths) * 100)
}

/// `rule ID: COUNT of [NAMES]…`. `rule ID` alone requires no standby.
fn sync_quorum(text: &str) -> Option<Detail> {
    let text = text.strip_prefix("rule ")?;
    let (count, rest) = match text.parse::<u64>() {
        Ok(_) => ("0", "]"),
        Err(_) => text.split_once(": ")?.1.split_once(" of [")?,
    };
    let names = rest.split_once(']')?.0.split_terminator(", ");
    Some(Detail::Quorum {
        count: count.parse().ok()?,
        standbys: names.map(|name| name.parse().ok()).collect::<Option<_>>()?,
    })
}

/// `PostgreSQL FROM to TO: STAGE (CAUSE)`.
fn upgrade_stage(text: &str) -> Option<Detail> {
    let stage = text.split_once(": ")?.1.split(' ').next()?;
    stage.parse().ok().map(Detail::Stage)
}

fn request_type(text: &str) -> Option<RequestType> {
    if text.starts_with("restart --pending") {
        return Some(RequestType::RestartPending);
    }
    text.split([' ', ':']).next()?.parse().ok()
}

/// A request ends with `VERB: result`, `VERB failed: error` or `reinit of MEMBER …`.
fn is_success(text: &str) -> bool {
    text.split_once(": ")
        .is_some_and(|(head, _)| !head.ends_with(" failed") && !head.starts_with("reinit of "))
}

/// `STEP: RESULT`.
fn handoff_step(text: &str, is_success: bool) -> Option<Detail> {
    let (step, result) = text.split_once(": ")?;
    let step = step.parse().ok()?;
    Some(Detail::Step(step, test_restore(step, is_success, result)))
}

/// The test restore in the result of a step of a handoff.
pub(crate) fn test_restore(step: HandoffStep, is_success: bool, result: &str) -> TestRestore {
    match (step, is_success) {
        (HandoffStep::Protection, true) if !result.contains("no test restore") => {
            let rto_ms = restore_time_ms(result);
            TestRestore::Passed { rto_ms }
        }
        (HandoffStep::Protection, false) if result.starts_with("could not verify") => {
            TestRestore::Failed
        }
        _ => TestRestore::NotRun,
    }
}

fn restore_time_ms(text: &str) -> Option<u64> {
    let (_, length) = text.rsplit_once(", accepted queries after ")?;
    u64::try_from(units::duration(length).ok()?.as_millis()).ok()
}

/// The name comes from the operation's record while the state retains it, and from the entry's
/// text after that.
pub(crate) fn actor<'a>(entry: &'a HistoryEntry, state: &'a ClusterState) -> Option<&'a str> {
    let recorded = match entry.what {
        EventKind::Request => {
            let mut requests = state.requests.values();
            let request = requests.find(|request| request.index == entry.index);
            request.map(|request| request.by.as_str())
        }
        EventKind::Settings => {
            let mut revisions = state.settings_log.iter();
            let revision = revisions.find(|revision| revision.revision == entry.index);
            revision.map(|revision| revision.by.as_str())
        }
        EventKind::Restore => {
            let restore = state.restore.as_ref();
            let restore = restore.filter(|restore| restore.index == entry.index);
            restore.map(|restore| restore.spec.by.as_str())
        }
        _ => entry.by.as_deref(),
    };
    recorded.or_else(|| actor_in_text(&entry.what, &entry.reason))
}

fn actor_in_text<'a>(kind: &EventKind, text: &'a str) -> Option<&'a str> {
    let after = |separator: &str| text.split_once(separator).map(|(_, by)| by);
    let between = |prefix: &str, suffix: &str| text.strip_circumfix(prefix, suffix);
    match kind {
        EventKind::MaintenanceEnded if text == maintenance::Maintenance::BY_EXPIRY => None,
        EventKind::Paused
        | EventKind::Resumed
        | EventKind::MaintenanceEnded
        | EventKind::MemberRemoved
        | EventKind::ScrubRequested => Some(text),
        // The values before it may contain the separator, and secrets.
        EventKind::Settings => text.rsplit_once(", by ").map(|(_, by)| by),
        EventKind::Scheduled
        | EventKind::Unscheduled
        | EventKind::Maintenance
        | EventKind::Snapshot
        | EventKind::Restore
        | EventKind::RestoreConfirmed => after(", by "),
        EventKind::Request | EventKind::Replace | EventKind::MemberAdded => after(" by "),
        EventKind::RestoreTurned => after("; by "),
        // The second form of each was written by release 0.1.0.
        EventKind::RestoreFailed => between("cancelled by ", "; the cluster is unchanged")
            .or_else(|| between("called off by ", "; nothing was touched")),
        EventKind::RestoreUndo => between("by ", "; writes since the restore are discarded")
            .or_else(|| between("by ", "; what was written since then is given up")),
        _ => None,
    }
}
