//! What still happens while the cluster is paused.
//!
//! The lease is enforced during a pause, so the cluster must undo the stops that it causes itself. A
//! server that stopped for any other reason is left to the operator.

use crate::base::{Cause, EpochState, MemberName, PostgresStatus};
use crate::cluster::action::{Action, MemberVerdict, idle};
use crate::cluster::reason::Reason;
use crate::cluster::state::ClusterState;
use crate::cluster::view::MemberView;
use crate::features::planned_work::state::request::RequestKind;

/// The former primary that may be granted again during a pause.
pub fn resumable_primary(state: &ClusterState) -> Option<&MemberName> {
    let epoch_state = state.latest_epoch.as_ref()?;
    let cause = epoch_state.ended_because.as_ref()?;
    matches!(cause, Cause::LeaseExpired | Cause::PrimarySilent).then_some(&epoch_state.holder)
}

/// Keeps a stopped server and its data directory untouched during a pause.
#[derive(Clone, Copy, Debug, Default)]
pub struct PauseGuard {
    /// The daemon stopped the server as one step of an operation that ends with a start.
    owes_start: bool,
}

impl PauseGuard {
    /// The verdict to carry out in place of `verdict`.
    pub fn review(&mut self, view: &MemberView, verdict: MemberVerdict) -> MemberVerdict {
        let is_automatic = matches!(
            verdict.action,
            Action::StartSealed | Action::Clone { request: None, .. }
        );
        if view.state.pause.is_some()
            && is_automatic
            && !view.postgres.is_running()
            && !self.owes_start
            && !is_wanted(view)
        {
            return idle(Reason::StoppedInPause);
        }
        let is_up = matches!(
            view.postgres,
            PostgresStatus::Standby(_) | PostgresStatus::Primary(_)
        );
        if may_leave_stopped(&verdict.action) {
            self.owes_start = true;
        } else if is_up && view.busy.is_none() {
            self.owes_start = false;
        }
        verdict
    }
}

/// Whether a request, a grant or an expired lease requires this server to run.
fn is_wanted(view: &MemberView) -> bool {
    let state = view.state;
    let holds_or_handed_over = |epoch_state: &EpochState| {
        let cause = epoch_state.ended_because.as_ref();
        epoch_state.holder == *view.me
            && (state.site.is_changing_role() || cause.is_none_or(Cause::is_requested))
    };
    let is_requested = state.open_requests().iter().any(|request| {
        request.kind.named_member() == Some(view.me)
            && !matches!(request.kind, RequestKind::Reload { .. })
    });
    is_requested
        || state
            .latest_epoch
            .as_ref()
            .is_some_and(holds_or_handed_over)
        || resumable_primary(state) == Some(view.me)
}

fn may_leave_stopped(action: &Action) -> bool {
    if let Action::Submit(command) = action
        && let crate::cluster::command::Command::Release { why, .. } = &**command
    {
        return why.is_deliberate();
    }
    matches!(
        action,
        Action::Initdb
            | Action::Detach { .. }
            | Action::Attach { .. }
            | Action::StopDiverged
            | Action::KeepDiverged
            | Action::StopForDemotion { .. }
            | Action::Clone { .. }
            | Action::RestartStandby { .. }
            | Action::StopForRestart { .. }
            | Action::KillForeign
            | Action::SavePreviousData { .. }
            | Action::InstallRestoredData { .. }
            | Action::ReinstatePreviousData
            | Action::Upgrade(_)
    )
}
