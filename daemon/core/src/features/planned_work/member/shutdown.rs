//! A member's part of a stop of the whole cluster. The primary shuts down as for a planned restart.

use crate::base::PostgresStatus;
use crate::cluster::action::{Action, MemberVerdict, act, idle};
use crate::cluster::reason::Reason;
use crate::cluster::view::MemberView;

/// The verdict to carry out in place of `verdict`: a stopped cluster starts and replaces nothing.
pub(crate) fn review(view: &MemberView, verdict: MemberVerdict) -> MemberVerdict {
    let state = view.state;
    let is_current = view.state_is_current && view.durable.used <= state.epoch();
    if !state.is_stopped() || !is_current || view.is_witness || view.busy.is_some() {
        return verdict;
    }
    if !state.stops_standbys() {
        // The members seal. Recovery would erase the evidence of the primary's clean shutdown.
        let was_primary = state
            .stopped_epoch()
            .is_some_and(|it| it.holder == *view.me);
        if was_primary && verdict.action == Action::StartSealed {
            return idle(Reason::ClusterStopped);
        }
        return verdict;
    }
    let is_fencing = verdict.action.kills()
        || matches!(
            verdict.action,
            Action::Promise { .. }
                | Action::MarkUsed { .. }
                | Action::Submit(_)
                | Action::KillForeign
        );
    match view.postgres {
        _ if is_fencing => verdict,
        PostgresStatus::Standby(_)
        | PostgresStatus::Starting { .. }
        | PostgresStatus::Unresponsive { .. } => {
            act(Action::StopStandby, Reason::ClusterStopping(Vec::new()))
        }
        PostgresStatus::Primary(_) | PostgresStatus::Unknown { .. } => verdict,
        PostgresStatus::Stopping => idle(Reason::Stopping),
        PostgresStatus::Stopped(_) | PostgresStatus::Empty | PostgresStatus::Unusable { .. } => {
            idle(Reason::ClusterStopped)
        }
    }
}
