//! Records commits that bypassed synchronous replication in the history.

use crate::base::Rejected;
use crate::cluster::context::{Applied, EntryContext, record_history};
use crate::cluster::state::ClusterState;
use crate::features::history::entry::EventKind;
use crate::features::replication::state::sync_bypass::SyncBypass;
use crate::legacy::stored_text::OVERRIDES_ENDED;

/// Records the primary's bypasses, as relayed by the leader.
pub(crate) fn record(
    state: &mut ClusterState,
    at: EntryContext,
    report: &SyncBypass,
) -> Result<Applied, Rejected> {
    let is_primary = state
        .granted()
        .is_some_and(|epoch_state| epoch_state.holder == report.member);
    if !is_primary {
        return Err(Rejected::InvalidState(format!(
            "{} is no longer the primary",
            report.member
        )));
    }
    let before = state.bypass.take();
    let same_daemon = before.as_ref().filter(|previous| {
        previous.member == report.member && previous.daemon_start == report.daemon_start
    });
    let (waits, foreign_standbys) = same_daemon.map_or((0, 0), |previous| {
        (previous.cancelled_waits, previous.strangers_ended)
    });
    let overrides = before
        .as_ref()
        .map_or(&[][..], |previous| &previous.overrides);
    let mut lines = Vec::new();
    if overrides != report.overrides {
        let text = if report.overrides.is_empty() {
            format!("{OVERRIDES_ENDED} is detected any longer")
        } else {
            format!(
                "commits bypass synchronous replication: {}",
                report.overrides.join("; ")
            )
        };
        lines.push((EventKind::CommitsOverridden, text));
    }
    if report.cancelled_waits > waits {
        let added = report.cancelled_waits - waits;
        let text = format!(
            "{added} commits had their wait for a synchronous standby cancelled and may not be replicated"
        );
        lines.push((EventKind::WaitsCancelled, text));
    }
    if report.strangers_ended > foreign_standbys {
        let added = report.strangers_ended - foreign_standbys;
        let text = format!(
            "{added} connections were terminated: they acknowledged commits but are not cluster members"
        );
        lines.push((EventKind::StrangersEnded, text));
    }
    for (kind, text) in lines {
        record_history(state, at, kind, Some(&report.member), text);
    }
    state.bypass = Some(report.clone());
    Ok(Applied::Changed)
}
