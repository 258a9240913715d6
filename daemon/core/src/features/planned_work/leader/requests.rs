//! Leader rules for operator requests. Every request eventually completes or fails.

use std::time::Duration;

use super::restart_result::{START_LIMIT, restart_result};
use crate::base::{Cause, MemberName, PostgresStatus};
use crate::cluster::command::Command;
use crate::cluster::reason::Reason;
use crate::cluster::report::MemberReport;
use crate::cluster::verdict::{Verdict, propose};
use crate::cluster::view::ClusterView;
use crate::features::planned_work::member::restart;
use crate::features::planned_work::state::request::{Request, RequestKind, RequestOutcome, Step};
use crate::features::planned_work::target::{may_take_over, switchover_target};
use crate::features::slots::switchover;

/// How long a switchover step may take before the switchover is cancelled, which is possible only
/// before the epoch is revoked. A checkpoint on a busy server takes several seconds.
pub const STEP_LIMIT: Duration = Duration::from_secs(30);

/// Advances a switchover, a forced failover or a restart of the primary.
pub fn move_primary(view: &ClusterView) -> Verdict {
    for request in view.state.open_requests() {
        // Otherwise the request would choose the primary when the site is next promoted.
        let is_moving = request.kind.moves_primary() || matches!(request.step, Step::Moving { .. });
        if is_moving && view.state.settings.standby_cluster.is_some() {
            return fail(request, "this is now a standby cluster".to_owned());
        }
        let verdict = match &request.kind {
            RequestKind::Switchover { to } => switchover(view, request, to.as_ref()),
            RequestKind::Failover { to } => failover(view, request, to),
            RequestKind::Restart { member } if is_or_was_holder(view, request, member) => {
                restart_primary(view, request, member)
            }
            RequestKind::Restart { .. }
            | RequestKind::RestartPending
            | RequestKind::Reload { .. }
            | RequestKind::Reinit { .. } => Verdict::Pass,
        };
        if verdict != Verdict::Pass {
            return verdict;
        }
    }
    Verdict::Pass
}

/// Whether an open request ends the primary's epoch, including a restart in place.
pub fn is_moving_primary(view: &ClusterView) -> bool {
    let open = view.state.open_requests();
    open.iter().any(|request| match &request.kind {
        RequestKind::Restart { member } => is_or_was_holder(view, request, member),
        kind => kind.moves_primary(),
    })
}

fn is_or_was_holder(view: &ClusterView, request: &Request, member: &MemberName) -> bool {
    // During a pause a stopped primary has no successor, and a restart brings it back.
    let stopped = view
        .state
        .own_epoch_state()
        .filter(|_| view.state.pause.is_some());
    let epoch_state = view.state.granted().or(stopped);
    matches!(request.step, Step::Moving { .. })
        || epoch_state.is_some_and(|epoch_state| epoch_state.holder == *member)
}

/// Whether the request has exceeded [`STEP_LIMIT`] since this leader first saw it. The timer
/// restarts with a new leader.
fn is_overdue(view: &ClusterView, request: &Request) -> bool {
    view.request_ages
        .get(&request.id)
        .is_some_and(|age| *age > STEP_LIMIT)
}

/// How long the request has been in its step without progress on `member`.
pub(super) fn stalled_for(
    view: &ClusterView,
    request: &Request,
    member: Option<&MemberName>,
) -> Duration {
    let age = view.request_ages.get(&request.id).copied();
    view.stalled_for(age.unwrap_or_default(), member)
}

/// Whether the member's report is too old to act on, but not old enough to call it unreachable. The
/// margin is short because clients are waiting. A newly elected leader also gets time to receive
/// reports.
fn is_late(view: &ClusterView, member: &MemberName) -> bool {
    let grace = view.fresh_within() * 4;
    let is_new = view.leading_for <= view.fresh_within();
    let seen = view.reports.get(member);
    view.fresh(member).is_none() && (is_new || seen.is_some_and(|seen| seen.age <= grace))
}

pub(crate) fn fail(request: &Request, why: String) -> Verdict {
    propose(
        Command::End {
            id: request.id.clone(),
            outcome: RequestOutcome::Failed { why: why.clone() },
        },
        Reason::RequestFailed(format!("{}: {why}", request.kind.verb())),
    )
}

pub(crate) fn done(request: &Request, text: String) -> Verdict {
    propose(
        Command::End {
            id: request.id.clone(),
            outcome: RequestOutcome::Done { text: text.clone() },
        },
        Reason::RequestDone(text),
    )
}

fn step(request: &Request, step: Step, text: String) -> Verdict {
    propose(
        Command::Step {
            id: request.id.clone(),
            step,
        },
        Reason::Switchover(text),
    )
}

fn switchover(view: &ClusterView, request: &Request, to: Option<&MemberName>) -> Verdict {
    match &request.step {
        Step::Accepted if switchover::awaits_listing(view, request) => Verdict::Pass,
        Step::Accepted => match switchover_target(view, to) {
            Ok(to) if switchover::unprepared(view, &to).is_some() => {
                let text = format!("to {to}: waiting for its copies of the logical slots");
                step(request, Step::Prepare { to }, text)
            }
            Ok(to) => {
                let text = format!("to {to}: draining the primary");
                step(request, Step::Drain { to }, text)
            }
            // A newly elected leader does not have every member's report yet.
            Err(_) if view.leading_for < view.fresh_within() * 2 => Verdict::Pass,
            Err(why) => fail(request, why),
        },
        Step::Prepare { to } => prepared(view, request, to),
        Step::Drain { to } => drained(view, request, to),
        Step::Moving { to } => moving(view, request, to),
        Step::Rolling { .. } | Step::Ended(_) => Verdict::Pass,
    }
}

/// Waits until the target has every logical slot, which can take a restart. Clients are served meanwhile.
fn prepared(view: &ClusterView, request: &Request, to: &MemberName) -> Verdict {
    let awaited = view.state.granted().filter(|it| it.holder != *to);
    let awaited = awaited.and_then(|epoch_state| match may_take_over(view, epoch_state, to) {
        Ok(_) => switchover::unprepared(view, to),
        Err(why) => Some(why),
    });
    match awaited {
        Some(why) if is_overdue(view, request) => fail(request, format!("{to} {why}")),
        Some(_) => Verdict::Pass,
        None => step(
            request,
            Step::Drain { to: to.clone() },
            format!("to {to}: draining the primary"),
        ),
    }
}

/// Waits until the primary reports that writes are blocked and the target has all WAL.
fn drained(view: &ClusterView, request: &Request, to: &MemberName) -> Verdict {
    let Some(epoch_state) = view.state.granted() else {
        // The epoch was revoked after the drain, or the primary was lost. `succession` prefers the
        // target.
        return step(
            request,
            Step::Moving { to: to.clone() },
            format!("to {to}: waiting for promotion"),
        );
    };
    if epoch_state.holder == *to {
        return moving(view, request, to);
    }
    match may_take_over(view, epoch_state, to) {
        Ok(_) => {}
        // One late report from a busy host does not cancel the switchover.
        Err(_) if is_late(view, to) => return Verdict::Pass,
        Err(why) => return fail(request, format!("{to} {why}")),
    }
    let is_drained = view
        .fresh(&epoch_state.holder)
        .and_then(|report| report.drained.as_ref())
        .is_some_and(|(id, _)| *id == request.id);
    if is_drained && let Some(why) = switchover::lost(view, to) {
        return fail(request, format!("{to} {why}; try again"));
    }
    if is_drained {
        // Revoke first, because clients are waiting. The step becomes `Moving` while the old
        // primary is being killed.
        return propose(
            Command::Revoke {
                epoch: epoch_state.epoch,
                reason: Cause::Switchover,
            },
            Reason::Switchover(format!("to {to}: all WAL is sent, stopping the primary")),
        );
    }
    // The primary limits its wait for pooled transactions by itself.
    let poolers = view
        .reports
        .get(&epoch_state.holder)
        .and_then(|seen| seen.report.health.endpoint.poolers.as_ref());
    let mut waited = Duration::from_millis(poolers.map_or(0, |poolers| poolers.waited_ms));
    if switchover::logical_primary(view).is_some() {
        waited = waited.saturating_add(STEP_LIMIT);
    }
    if view.request_ages.get(&request.id) > Some(&STEP_LIMIT.saturating_add(waited)) {
        return fail(request, "the primary did not drain in time".to_owned());
    }
    // Not `Wait`: the next rules must still be able to detect a lost primary.
    Verdict::Pass
}

/// The `Moving` step: revokes the epoch once, then ends the request according to which member was
/// promoted.
fn moving(view: &ClusterView, request: &Request, to: &MemberName) -> Verdict {
    let Some(epoch_state) = view.state.granted() else {
        return Verdict::Pass;
    };
    if !view.state.granted_since(request.index) {
        return propose(
            Command::Revoke {
                epoch: epoch_state.epoch,
                reason: Cause::from_text(request.kind.verb()),
            },
            Reason::Switchover(format!("to {to}: stopping the primary")),
        );
    }
    if !epoch_state.is_activated {
        return Verdict::Pass;
    }
    if epoch_state.holder == *to {
        return match &request.kind {
            RequestKind::Restart { .. } => match view.fresh(to).and_then(restart_result) {
                Some(Ok(())) => done(request, format!("restarted {to}")),
                Some(Err(why)) => fail(request, why),
                None => Verdict::Pass,
            },
            RequestKind::Failover { .. } => {
                done(request, format!("Successfully failed over to \"{to}\""))
            }
            RequestKind::Switchover { .. }
            | RequestKind::RestartPending
            | RequestKind::Reload { .. }
            | RequestKind::Reinit { .. } => {
                done(request, format!("Successfully switched over to \"{to}\""))
            }
        };
    }
    let why = view
        .fresh(to)
        .and_then(|report| report.not_promotable.first());
    let why = why.map_or(String::new(), |why| format!(", which {why}"));
    let action = match request.kind {
        RequestKind::Failover { .. } | RequestKind::Restart { .. } => "failed over",
        _ => "switched over",
    };
    let holder = &epoch_state.holder;
    fail(
        request,
        format!("{action} to \"{holder}\" instead of \"{to}\"{why}"),
    )
}

fn failover(view: &ClusterView, request: &Request, to: &MemberName) -> Verdict {
    match &request.step {
        Step::Accepted | Step::Prepare { .. } | Step::Drain { .. } => {
            if view.fresh(to).is_none() {
                return if is_late(view, to) {
                    Verdict::Pass
                } else {
                    fail(request, format!("{to} is unreachable"))
                };
            }
            if let Some(missing) = view
                .fresh(to)
                .and_then(|report| report.health.failover.missing_volume.as_ref())
            {
                return fail(
                    request,
                    format!("{to} has incomplete data: {}", missing.message),
                );
            }
            propose(
                Command::Step {
                    id: request.id.clone(),
                    step: Step::Moving { to: to.clone() },
                },
                Reason::FailoverRequested(to.clone()),
            )
        }
        Step::Moving { to } => {
            if view.state.granted().is_none() && stalled_for(view, request, Some(to)) > STEP_LIMIT {
                return fail(
                    request,
                    format!(
                        "{to} did not report its end of WAL in time; if it is fetching archived WAL, repeat the command afterwards"
                    ),
                );
            }
            moving(view, request, to)
        }
        Step::Rolling { .. } | Step::Ended(_) => Verdict::Pass,
    }
}

/// A restart of the primary is a new epoch on the same member.
fn restart_primary(view: &ClusterView, request: &Request, member: &MemberName) -> Verdict {
    if let Some(verdict) = fail_if_timed_out(view, request) {
        return verdict;
    }
    match &request.step {
        Step::Accepted | Step::Prepare { .. } | Step::Drain { .. } => propose(
            Command::Step {
                id: request.id.clone(),
                step: Step::Moving { to: member.clone() },
            },
            Reason::RestartRequested(member.clone()),
        ),
        // The primary shuts down and releases its epoch by itself. Revoking it would kill
        // PostgreSQL.
        Step::Moving { .. } if restart::stops(view, request) => Verdict::Pass,
        Step::Moving { to } => moving(view, request, to),
        Step::Rolling { .. } | Step::Ended(_) => Verdict::Pass,
    }
}

/// Fails a request that has exceeded its own timeout. The normal rules then apply, so a primary
/// that does not come back is replaced.
fn fail_if_timed_out(view: &ClusterView, request: &Request) -> Option<Verdict> {
    let limit = Duration::from_millis(request.limit_ms?);
    let age = view.request_ages.get(&request.id)?;
    let why = || format!("timed out after {} s", limit.as_secs());
    (*age > limit).then(|| fail(request, why()))
}

/// Records the result of requests that a member carries out itself: standby restart, reload and
/// reinit.
pub fn member_requests(view: &ClusterView) -> Verdict {
    for request in view.state.open_requests() {
        let Some(member) = request.kind.executor() else {
            continue;
        };
        let is_primary = view
            .state
            .granted()
            .is_some_and(|epoch_state| epoch_state.holder == *member);
        if is_primary && matches!(request.kind, RequestKind::Reinit { .. }) {
            return fail(request, format!("{member} has become the primary"));
        }
        if let Some(verdict) = fail_if_timed_out(view, request) {
            return verdict;
        }
        let Some(report) = view.fresh(member) else {
            if is_overdue(view, request) {
                return fail(request, format!("{member} is unreachable"));
            }
            continue;
        };
        let is_from_backup = matches!(
            request.kind,
            RequestKind::Reinit {
                from_backup: true,
                ..
            }
        );
        if is_from_backup && !report.health.backups.reads_repository {
            let why = format!("{member} cannot read a backup repository");
            return fail(request, why);
        }
        if report.done_request.as_ref() == Some(&request.id) {
            if matches!(request.kind, RequestKind::Restart { .. }) {
                match restart_result(report) {
                    Some(Ok(())) => {}
                    Some(Err(why)) => return fail(request, why),
                    None if awaits_start(view, request, report) => continue,
                    None => {
                        return fail(
                            request,
                            format!("{member} has not started: {}", report.verdict),
                        );
                    }
                }
            }
            return done(
                request,
                format!("{} of {member} completed", request.kind.verb()),
            );
        }
    }
    Verdict::Pass
}

/// Whether a standby's restart keeps waiting for the server. It must not block the `reinit` that
/// would repair it.
fn awaits_start(view: &ClusterView, request: &Request, report: &MemberReport) -> bool {
    let is_down = matches!(
        report.postgres,
        PostgresStatus::Stopped(_) | PostgresStatus::Empty | PostgresStatus::Unusable { .. }
    );
    let limit = if is_down { STEP_LIMIT } else { START_LIMIT };
    let has_reinit = view.state.open_requests().iter().any(
        |open| matches!(&open.kind, RequestKind::Reinit { member, .. } if *member == report.member),
    );
    !has_reinit && stalled_for(view, request, Some(&report.member)) <= limit
}

/// The target of an open request that moves the primary.
pub(crate) fn requested_target(view: &ClusterView) -> Option<MemberName> {
    view.state
        .requests
        .values()
        .filter(|request| request.is_open())
        .find_map(|request| match &request.step {
            Step::Moving { to } => Some(to.clone()),
            Step::Accepted
            | Step::Prepare { .. }
            | Step::Drain { .. }
            | Step::Rolling { .. }
            | Step::Ended(_) => None,
        })
}
