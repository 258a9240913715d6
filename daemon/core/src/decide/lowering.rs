//! Lower values of the five parameters that recovery does not lower (`max_connections` and its like).
//!
//! Every start of ours begins with recovery, and recovery refuses less than WAL has recorded. So the
//! primary records it, in one run without clients, when it is restarted in place [L1]:
//!
//! 1. [`stop`]: it stops cleanly and gives its epoch back. Killed before that is done, it starts as
//!    ever, and nothing is lowered.
//! 2. [`waits_for_grant`]: it stays stopped until it is granted again. Started, it would be in recovery,
//!    and its WAL no longer ended as a primary's does.
//! 3. [`record`]: under the Grant `postgres --single` runs. Killed in it, or before step 4 is done, it
//!    gives the Grant back, because its WAL does not end where the Grant starts, and the next one starts
//!    behind the records. If somebody else is granted meanwhile they are the end of a dead branch,
//!    nobody was told of a commit in them, and a rewind takes them away.
//! 4. [`start`]: it is promoted from behind the records, and `Promoted` tells that as the fork.
//!
//! On any other member the run would make a second history of one timeline.

use std::time::Duration;

use crate::change::feature::CLEAN_RESTART;
use crate::model::postgres::{Primary, Stopped};
use crate::model::request::Step;
use crate::model::view::{ClusterView, Lowering, LoweringRun, MemberView};
use crate::model::{Lsn, MemberName, PostgresStatus, Reign, Request, RequestKind};

use super::member::{Action, MemberVerdict, act, idle};
use super::reason::Reason;
use super::rolling::list;

/// How long a primary that was stopped to record lower values waits for its next Grant. Judgement: as
/// long as the leader waits for a member that an operator named; a Grant takes a moment.
const GRANT_PATIENCE: Duration = Duration::from_secs(5);

/// How long the leader waits for the checkpoint and clean shutdown of a planned restart. Clients are
/// served during the checkpoint.
const SHUTDOWN_LIMIT: Duration = Duration::from_secs(600);

/// The primary's part of a planned restart: a clean shutdown, whether or not values are lowered.
pub fn stop(view: &MemberView, reign: &Reign, primary: &Primary) -> Option<MemberVerdict> {
    let mut open = view.state.open_requests().into_iter();
    open.find(|request| restarts(request, view.me) && !view.state.granted_since(request.index))?;
    let pending = view.health.pending_restart.iter();
    let held: Vec<_> = pending
        .filter(|pending| pending.of_unix_ms == primary.started_unix_ms)
        .flat_map(|pending| &pending.what)
        .filter(|parameter| parameter.is_held)
        .collect();
    let epoch = reign.epoch;
    if held.is_empty() || view.state.never_promoted(view.me).is_some() {
        let reason = Reason::OnRequest(RequestKind::RESTART.to_owned());
        return Some(act(Action::StopForRestart { epoch }, reason));
    }
    let reason = Reason::StopToLower(list(&held));
    Some(act(Action::StopToLower { epoch }, reason))
}

/// The leader's view of the same: the primary stops by itself for this request.
pub fn stops(view: &ClusterView, request: &Request) -> bool {
    let Some(reign) = view.state.granted().filter(|reign| reign.is_activated) else {
        return false;
    };
    // However old its report is: whether it is silent is another rule's question.
    let will_stop = view.reports.get(&reign.holder).is_none_or(|seen| {
        let mut pending = seen.report.pending_restart().iter();
        let lowers =
            pending.any(|it| it.is_held) || seen.report.postgres == PostgresStatus::Stopping;
        seen.report.health.feature_version >= Some(CLEAN_RESTART)
            || lowers && view.state.never_promoted(&reign.holder).is_none()
    });
    let age = view.request_ages.get(&request.id);
    will_stop
        && age.is_none_or(|age| *age < SHUTDOWN_LIMIT)
        && restarts(request, &reign.holder)
        && !view.state.granted_since(request.index)
}

fn restarts(request: &Request, primary: &MemberName) -> bool {
    let is_restart = matches!(&request.kind, RequestKind::Restart { member } if member == primary);
    is_restart && matches!(&request.step, Step::Moving { to } if to == primary)
}

/// Whether a stopped, sealed server stays stopped because it may soon be granted again. Not while
/// anybody fetches WAL, and not for ever: one that is not granted may be needed by others.
pub fn waits_for_grant(view: &MemberView) -> bool {
    view.lowering.is_some_and(|lowering| {
        lowering.run == LoweringRun::Due
            && lowering.epoch == view.state.epoch()
            && view.now.since(lowering.since) < GRANT_PATIENCE
            && view.state.fast_forward.is_none()
    })
}

/// The run itself: under a valid Grant, after a clean stop as a primary, with the very data directory
/// that was primary in the epoch before, its WAL ending on that epoch's timeline.
pub fn record(view: &MemberView, reign: &Reign, stopped: &Stopped) -> Option<MemberVerdict> {
    let lowering = of_reign(view, reign).filter(|it| it.run == LoweringRun::Due)?;
    let (epoch, start) = (reign.epoch, reign.start);
    let own = view.state.ledger.of_epoch(lowering.epoch)?;
    let granted = view.state.ledger.of_epoch(epoch)?;
    let is_its_own = own.member == *view.me
        && Some(own.incarnation) == view.durable.incarnation
        && own.timeline == stopped.checkpoint_timeline
        && own.timeline == granted.parent;
    if !is_its_own || !stopped.clean || stopped.was_in_recovery {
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

/// Where the WAL of a granted member must end: where it ended when it was granted, or behind what it has
/// recorded since.
pub fn start(view: &MemberView, reign: &Reign) -> Lsn {
    match of_reign(view, reign).map(|lowering| lowering.run) {
        Some(LoweringRun::Recorded(end)) => end,
        Some(LoweringRun::Due | LoweringRun::Failed) | None => reign.start,
    }
}

/// It was stopped in the epoch before this one.
fn of_reign<'a>(view: &MemberView<'a>, reign: &Reign) -> Option<&'a Lowering> {
    view.lowering
        .filter(|lowering| lowering.epoch.next() == reign.epoch)
}
