//! The only decoder of the text of history entries. Its phrases and delimiters are part of the
//! stored format.

use std::time::Duration;

use crate::base::{Cause, MemberName};
use crate::features::history::entry::EventKind;
use crate::features::planned_work::state::maintenance::Maintenance;
use crate::features::sites::state::HandoffStep;
use crate::features::upgrade::state::UpgradeStage;

const MAY_BE_LOST: &str = "; may be lost: ";
pub(crate) const SITE_SWITCHOVER: &str = "site switchover";
pub(crate) const ALL_WAL_SENT: &str = "the other site has all WAL";
pub(crate) const LOSSLESS: &str = "; data loss: none";
pub(crate) const OVERRIDES_ENDED: &str = "no synchronous_commit override";
/// Begins the result of a drill that an operator cancelled.
pub const CANCELLED_BY: &str = "cancelled by ";
/// Begins the error of a handoff whose test restore failed.
pub const NOT_VERIFIED: &str = "could not verify";
/// Occurs in the result of a protection that ended without a test restore.
pub const NOT_TESTED: &str = "no test restore";

pub(crate) fn encode_grant(cause: &Cause, loss: Option<&str>) -> String {
    loss.map_or_else(
        || cause.to_string(),
        |loss| format!("{cause}{MAY_BE_LOST}{loss}"),
    )
}

/// The text for the start or the end of a problem.
pub fn encode_problem(code: &str, description: &str) -> String {
    format!("{code}: {description}")
}

/// The code and the description, if the event is the start or the end of a problem.
pub fn problem<'a>(what: &str, text: &'a str) -> Option<(&'a str, &'a str)> {
    let is_problem = matches!(
        what.parse(),
        Ok(EventKind::ProblemStarted | EventKind::ProblemEnded)
    );
    text.split_once(": ").filter(|_| is_problem)
}

/// The cause of a grant, and the possible data loss.
pub fn grant(text: &str) -> (Cause, Option<&str>) {
    let (cause, loss) = text.split_once(MAY_BE_LOST).unzip();
    (Cause::from_text(cause.unwrap_or(text)), loss)
}

/// Describes the loss of the commits of the last `period`, rounded up to a tenth of a second.
pub fn encode_loss_period(primary: &MemberName, period: Option<Duration>) -> String {
    let period = match period.map(|period| period.as_millis().div_ceil(100)) {
        Some(tenths) => format!("in the last {}.{} s", tenths / 10, tenths % 10),
        None => "since its last report".to_owned(),
    };
    format!("commits that {primary} acknowledged {period}")
}

/// The period of [`encode_loss_period`], if that is all that may be lost.
pub(crate) fn loss_period_ms(text: &str) -> Option<u64> {
    let (_, period) = text
        .strip_prefix("commits that ")?
        .split_once(" in the last ")?;
    let (seconds, tenths) = period.strip_suffix(" s")?.split_once('.')?;
    let (seconds, tenths) = (seconds.parse::<u32>().ok()?, tenths.parse::<u8>().ok()?);
    Some(u64::from(seconds) * 1000 + u64::from(tenths) * 100)
}

/// The parts of `rule ID: COUNT of [NAMES]REST`. `rule ID` alone requires no standby.
pub fn sync_quorum(text: &str) -> Option<(u32, &str, &str)> {
    let text = text.strip_prefix("rule ")?;
    if text.parse::<u64>().is_ok() {
        return Some((0, "", ""));
    }
    let (count, rest) = text.split_once(": ")?.1.split_once(" of [")?;
    let (names, rest) = rest.split_once(']')?;
    Some((count.parse().ok()?, names, rest))
}

/// The stage in `PostgreSQL FROM to TO: STAGE (CAUSE)`.
pub fn upgrade_stage(text: &str) -> Option<UpgradeStage> {
    text.split_once(": ")?.1.split(' ').next()?.parse().ok()
}

/// The command that begins the text of a request and of its end.
pub fn request_verb(text: &str) -> &str {
    text.split([' ', ':']).next().unwrap_or(text)
}

pub(crate) fn is_site_switchover(text: &str) -> bool {
    text.starts_with(SITE_SWITCHOVER)
}

/// Whether a demotion or a quorum recovery proved that nothing was lost.
pub(crate) fn is_lossless(text: &str) -> bool {
    text.starts_with(ALL_WAL_SENT) || text.ends_with(LOSSLESS)
}

pub(crate) fn has_overrides(text: &str) -> bool {
    !text.starts_with(OVERRIDES_ENDED)
}

/// The step of a handoff that completed or failed. `None` for a cancellation.
pub fn handoff_step(text: &str) -> Option<HandoffStep> {
    text.split_once(": ")?.0.parse().ok()
}

/// Whether the result of a protection is that of a test restore.
pub fn is_test_restore(text: &str) -> bool {
    !text.contains(NOT_TESTED)
}

/// Whether a handoff failed in its test restore.
pub fn is_failed_test_restore(text: &str) -> bool {
    text.starts_with(&format!("{}: {NOT_VERIFIED}", HandoffStep::Protection))
}

/// A request ends with `VERB: result`, `VERB failed: error` or `reinit of MEMBER …`.
pub fn is_success(text: &str) -> bool {
    text.split_once(": ")
        .is_some_and(|(head, _)| !head.ends_with(" failed") && !head.starts_with("reinit of "))
}

pub(crate) fn actor(kind: EventKind, text: &str) -> Option<&str> {
    let after = |separator: &str| text.split_once(separator).map(|(_, by)| by);
    let between = |prefix: &str, suffix: &str| text.strip_circumfix(prefix, suffix);
    match kind {
        EventKind::MaintenanceEnded if text == Maintenance::BY_EXPIRY => None,
        EventKind::Paused
        | EventKind::Resumed
        | EventKind::MaintenanceEnded
        | EventKind::MemberRemoved
        | EventKind::ScrubRequested => Some(text),
        EventKind::Settings
        | EventKind::Scheduled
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
