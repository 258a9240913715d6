//! Records commits that bypassed synchronous replication in the history.

use crate::base::Rejected;
use crate::cluster::context::{Applied, EntryContext, record_history};
use crate::cluster::state::ClusterState;
use crate::features::history::detail::Detail;
use crate::features::history::entry::EventKind;
use crate::features::replication::state::sync_bypass::SyncBypass;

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
    let member = Some(&report.member);
    if overrides != report.overrides {
        let (text, detail) = if report.overrides.is_empty() {
            let text = "no synchronous_commit override is detected any longer";
            (text.to_owned(), Detail::OverridesEnded)
        } else {
            let all = report.overrides.join("; ");
            (
                format!("commits bypass synchronous replication: {all}"),
                Detail::Plain,
            )
        };
        record_history(state, at, EventKind::CommitsOverridden, member, text).with(detail);
    }
    if report.cancelled_waits > waits {
        let added = report.cancelled_waits - waits;
        let text = format!(
            "{added} commits had their wait for a synchronous standby cancelled and may not be replicated"
        );
        record_history(state, at, EventKind::WaitsCancelled, member, text);
    }
    if report.strangers_ended > foreign_standbys {
        let added = report.strangers_ended - foreign_standbys;
        let text = format!(
            "{added} connections were terminated: they acknowledged commits but are not cluster members"
        );
        record_history(state, at, EventKind::StrangersEnded, member, text);
    }
    state.bypass = Some(report.clone());
    Ok(Applied::Changed)
}
