//! Restarts the primary without recovery, which keeps unlogged tables and can lower parameters such as
//! `max_connections`.
//!
//! 1. [`stop`]: it shuts down cleanly and releases its epoch.
//! 2. [`waits_for_grant`]: it seals from its files and stays stopped.
//! 3. [`start`]: under a grant that continues its timeline, it starts as a primary.
//!
//! Each step follows from the control file and the ledger, so a restart of the daemon or the host
//! changes nothing. After any other shutdown or grant, the server starts in recovery.

use std::time::Duration;

use crate::base::postgres::{Primary, Stopped};
use crate::base::{Cause, EpochState, MemberName, SealReport};
use crate::cluster::action::{Action, MemberVerdict, act, idle};
use crate::cluster::reason::Reason;
use crate::cluster::view::{ClusterView, MemberView};
use crate::features::planned_work::state::request::{Request, RequestKind, Step};
use crate::features::settings::pending::format_pending;

/// The name of [`Action::StartPrimary`] while it runs.
pub const STARTING_PRIMARY: &str = "start as the primary";

/// How long the leader waits for the checkpoint and clean shutdown of a planned restart, unless the
/// shutdown makes progress. Clients are served during the checkpoint.
const SHUTDOWN_LIMIT: Duration = Duration::from_secs(600);

/// The primary's part of a planned restart: a clean shutdown, whether or not values are lowered.
pub fn stop(
    view: &MemberView,
    epoch_state: &EpochState,
    primary: &Primary,
) -> Option<MemberVerdict> {
    let mut open = view.state.open_requests().into_iter();
    open.find(|request| restarts(request, view.me) && !view.state.granted_since(request.index))?;
    let pending = view.health.settings.pending_restart.iter();
    let held: Vec<_> = pending
        .filter(|pending| pending.of_unix_ms == primary.started_unix_ms)
        .flat_map(|pending| &pending.what)
        .filter(|parameter| parameter.is_held)
        .collect();
    let epoch = epoch_state.epoch;
    let reason = if held.is_empty() || view.state.never_promoted(view.me).is_some() {
        Reason::OnRequest("restart".to_owned())
    } else {
        Reason::StopToLower(format_pending(&held))
    };
    Some(act(Action::StopForRestart { epoch }, reason))
}

/// Whether the leader can expect the primary to shut down by itself for this request.
pub fn stops(view: &ClusterView, request: &Request) -> bool {
    let Some(epoch_state) = view
        .state
        .granted()
        .filter(|epoch_state| epoch_state.is_activated)
    else {
        return false;
    };
    let age = view.request_ages.get(&request.id);
    let report = view.fresh(&epoch_state.holder);
    let is_advancing = report.is_some_and(|it| it.health.failover.is_advancing);
    (is_advancing || age.is_none_or(|age| *age < SHUTDOWN_LIMIT))
        && restarts(request, &epoch_state.holder)
        && !view.state.granted_since(request.index)
}

fn restarts(request: &Request, primary: &MemberName) -> bool {
    let is_restart = matches!(&request.kind, RequestKind::Restart { member } if member == primary);
    is_restart && matches!(&request.step, Step::Moving { to } if to == primary)
}

/// Whether a stopped, sealed server stays stopped for a grant that continues its timeline. The wait has
/// no time limit, because a start would lose rows and help nobody. It ends when another member is
/// granted or asked for, or when that one or the other site may need this server's WAL.
pub(crate) fn waits_for_grant(view: &MemberView, seal: &SealReport) -> bool {
    let state = view.state;
    let wanted = state.moving_request().and_then(|it| it.kind.named_member());
    state.would_continue(seal, view.postgres)
        && state.granted().is_none()
        && state.fast_forward.is_none()
        && wanted.is_none_or(|wanted| wanted == view.me)
        && state.site.open_demotion().is_none()
        && (state.latest_epoch.is_none() || state.never_promoted(view.me).is_none())
}

/// The next step under an unused grant that continues the timeline.
pub(crate) fn start(view: &MemberView, granted: &EpochState) -> MemberVerdict {
    let (epoch, timeline, start) = (granted.epoch, granted.timeline, granted.start);
    if view.durable.min_epoch < epoch {
        return act(Action::Promise { epoch }, Reason::Promise(epoch));
    }
    if !view.holder.may_promote(epoch, view.now, &view.times) {
        return idle(Reason::WaitingForLease(epoch));
    }
    let action = Action::StartPrimary {
        epoch,
        timeline,
        start,
    };
    act(action, Reason::StartPrimary(epoch))
}

/// Whether the server is as it was when the leader chose to continue its timeline.
pub(crate) fn is_unchanged(stopped: &Stopped, granted: &EpochState) -> bool {
    stopped.restartable.is_some() && stopped.checkpoint_timeline == granted.timeline
}

/// Why a primary that has shut down cleanly, and that no action has stopped, releases its epoch.
pub(crate) fn cause_of_stop(view: &MemberView, held: &EpochState) -> Cause {
    let serves = |name| {
        view.recent(name)
            .is_some_and(|it| !it.health.membership.is_leaving)
    };
    let names = view.state.databases().map(|(name, _)| name);
    let mut others = names.filter(|name| *name != view.me).peekable();
    let is_last =
        view.health.membership.is_leaving && others.peek().is_some() && !others.any(serves);
    if held.fork.is_none() && held.continues(view.state) {
        // The start has failed, and the next one belongs to the same operation.
        held.reason.clone()
    } else if is_last {
        shutdown_cause(view)
    } else {
        Cause::PostgresStopped
    }
}

/// Why a primary releases its epoch when the whole cluster stops.
pub(crate) fn shutdown_cause(view: &MemberView) -> Cause {
    if view.postgres.holds_unlogged_rows() {
        Cause::AllStopped
    } else {
        Cause::Shutdown
    }
}
