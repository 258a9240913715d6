//! Lowers the five parameters, such as `max_connections`, that a standby must not set below the
//! value recorded in WAL.
//!
//! Every start begins in recovery, which refuses a lower value. The primary therefore records the
//! new value in single-user mode during a restart in place:
//!
//! 1. [`stop`]: it shuts down cleanly and releases its epoch. If it is killed first, it restarts
//!    normally and nothing is lowered.
//! 2. [`waits_for_grant`]: it stays stopped until it is granted again. A start would put it in
//!    recovery, and its WAL would no longer end like a cleanly stopped primary's.
//! 3. [`record`]: `postgres --single` runs under the grant. If it is killed before step 4
//!    completes, it releases the grant, because its WAL no longer ends at the grant's start LSN;
//!    the next grant starts after the new records. If another member is granted instead, a rewind
//!    removes the records, which contain no acknowledged commit.
//! 4. [`start`]: it is promoted after the new records, and `Promoted` reports that LSN as the fork.
//!
//! On any other member, the single-user run would create a second history of the same timeline.

use std::time::Duration;

use crate::change::feature::CLEAN_RESTART;
use crate::model::cluster::parameters::format_pending;
use crate::model::cluster::postgres::{Primary, Stopped};
use crate::model::cluster::view::{ClusterView, LoweringRun, MemberView, ParameterLowering};
use crate::model::operations::request::Step;
use crate::model::{EpochState, Lsn, MemberName, PostgresStatus, Request, RequestKind};

use super::{Action, MemberVerdict, act, idle};
use crate::decide::reason::Reason;

/// How long a primary that was stopped to lower parameters waits for its next grant. About as long
/// as the leader waits for a requested target; a grant normally arrives much sooner.
const GRANT_TIMEOUT: Duration = Duration::from_secs(5);

/// How long the leader waits for the checkpoint and clean shutdown of a planned restart. Clients are
/// served during the checkpoint.
const SHUTDOWN_LIMIT: Duration = Duration::from_secs(600);

/// The primary's part of a planned restart: a clean shutdown, whether or not values are lowered.
pub fn stop(
    view: &MemberView,
    epoch_state: &EpochState,
    primary: &Primary,
) -> Option<MemberVerdict> {
    let mut open = view.state.open_requests().into_iter();
    open.find(|request| restarts(request, view.me) && !view.state.granted_since(request.index))?;
    let pending = view.health.pending_restart.iter();
    let held: Vec<_> = pending
        .filter(|pending| pending.of_unix_ms == primary.started_unix_ms)
        .flat_map(|pending| &pending.what)
        .filter(|parameter| parameter.is_held)
        .collect();
    let epoch = epoch_state.epoch;
    if held.is_empty() || view.state.never_promoted(view.me).is_some() {
        let reason = Reason::OnRequest("restart".to_owned());
        return Some(act(Action::StopForRestart { epoch }, reason));
    }
    let reason = Reason::StopToLower(format_pending(&held));
    Some(act(Action::StopToLower { epoch }, reason))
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
    // The report may be stale: another rule detects an unreachable primary.
    let will_stop = view.reports.get(&epoch_state.holder).is_none_or(|seen| {
        let mut pending = seen.report.pending_restart().iter();
        let lowers = pending.any(|parameter| parameter.is_held)
            || seen.report.postgres == PostgresStatus::Stopping;
        seen.report.health.feature_version >= Some(CLEAN_RESTART)
            || lowers && view.state.never_promoted(&epoch_state.holder).is_none()
    });
    let age = view.request_ages.get(&request.id);
    will_stop
        && age.is_none_or(|age| *age < SHUTDOWN_LIMIT)
        && restarts(request, &epoch_state.holder)
        && !view.state.granted_since(request.index)
}

fn restarts(request: &Request, primary: &MemberName) -> bool {
    let is_restart = matches!(&request.kind, RequestKind::Restart { member } if member == primary);
    is_restart && matches!(&request.step, Step::Moving { to } if to == primary)
}

/// Whether a stopped, sealed server stays stopped because it expects the next grant. The wait is
/// limited, and ends during a fast-forward, because other members may need its WAL.
pub fn waits_for_grant(view: &MemberView) -> bool {
    view.lowering.is_some_and(|lowering| {
        lowering.run == LoweringRun::Due
            && lowering.epoch == view.state.epoch()
            && view.now.since(lowering.since) < GRANT_TIMEOUT
            && view.state.fast_forward.is_none()
    })
}

/// Runs `postgres --single`. This requires a valid grant, a clean shutdown as primary, the
/// incarnation that held the previous epoch, and WAL that ends on that epoch's timeline.
pub fn record(
    view: &MemberView,
    epoch_state: &EpochState,
    stopped: &Stopped,
) -> Option<MemberVerdict> {
    let lowering = from_previous_epoch(view, epoch_state)
        .filter(|lowering| lowering.run == LoweringRun::Due)?;
    let (epoch, start) = (epoch_state.epoch, epoch_state.start);
    let own = view.state.ledger.of_epoch(lowering.epoch)?;
    let granted = view.state.ledger.of_epoch(epoch)?;
    let was_previous_primary = own.member == *view.me
        && Some(own.incarnation) == view.durable.incarnation
        && own.timeline == stopped.checkpoint_timeline
        && own.timeline == granted.parent;
    if !was_previous_primary || !stopped.clean || stopped.was_in_recovery {
        return None;
    }
    if !view.holder.may_promote(epoch, view.now, &view.times) {
        return Some(idle(Reason::WaitingForLease(epoch)));
    }
    let run = Action::LowerParameters {
        epoch,
        timeline: own.timeline,
        start,
    };
    Some(act(run, Reason::LowerParameters(epoch)))
}

/// The LSN at which a granted member's WAL must end: the grant's start LSN, or the end of the
/// single-user run.
pub fn start(view: &MemberView, epoch_state: &EpochState) -> Lsn {
    match from_previous_epoch(view, epoch_state).map(|lowering| lowering.run) {
        Some(LoweringRun::Recorded(end)) => end,
        Some(LoweringRun::Due | LoweringRun::Failed) | None => epoch_state.start,
    }
}

/// The lowering state, if the server was stopped in the immediately preceding epoch.
fn from_previous_epoch<'a>(
    view: &MemberView<'a>,
    epoch_state: &EpochState,
) -> Option<&'a ParameterLowering> {
    view.lowering
        .filter(|lowering| lowering.epoch.next() == epoch_state.epoch)
}
