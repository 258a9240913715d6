//! Records in the history that a failover is waiting for members that may hold an acknowledged
//! write. The next grant clears the record.

use crate::base::Rejected;
use crate::cluster::context::{Applied, EntryContext, record_history};
use crate::cluster::state::ClusterState;
use crate::features::failover::state::MissingMembers;
use crate::features::history::entry::EventKind;

/// Records the leader's report. Valid only while no epoch is granted.
pub(crate) fn record(
    state: &mut ClusterState,
    at: EntryContext,
    report: &MissingMembers,
    at_risk: &str,
) -> Result<Applied, Rejected> {
    if state.granted().is_some() || state.epoch() != report.epoch {
        return Err(Rejected::InvalidState(format!(
            "no failover is pending after epoch {}",
            report.epoch
        )));
    }
    let names: Vec<&str> = report
        .members
        .iter()
        .map(|member| member.as_str())
        .collect();
    let text = format!(
        "failover is blocked until enough of these members return: {}; at risk: {at_risk}",
        names.join(", ")
    );
    record_history(state, at, EventKind::MembersMissing, None, text);
    let before = state.missing_told.take();
    let mut merged = report.clone();
    if let Some(before) = before.filter(|before| before.epoch == report.epoch) {
        merged.members.extend(before.members);
    }
    state.missing_told = Some(merged);
    Ok(Applied::Changed)
}
