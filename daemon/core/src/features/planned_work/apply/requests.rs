//! Accepts, advances and ends operator requests.

use crate::base::{MemberName, Rejected, RequestId};
use crate::cluster::context::{Applied, EntryContext, changed, record_history, require_database};
use crate::cluster::state::ClusterState;
use crate::features::history::detail::Detail;
use crate::features::history::entry::EventKind;
use crate::features::planned_work::state::REQUESTS_KEPT;
use crate::features::planned_work::state::request::{
    Request, RequestKind, RequestOutcome, RequestType, Step,
};
use crate::features::restore;
use crate::features::sites::standby_cluster;

pub(crate) fn submit(
    state: &mut ClusterState,
    at: EntryContext,
    id: &RequestId,
    kind: &RequestKind,
    by: &str,
) -> Result<Applied, Rejected> {
    if let Some(existing) = state.requests.get(id) {
        return if existing.kind == *kind {
            Ok(Applied::Unchanged)
        } else {
            Err(Rejected::Refused(format!(
                "request id {id} is already used by a different request ({})",
                existing.kind.verb()
            )))
        };
    }
    check_request(state, kind)?;
    if let RequestKind::Reinit {
        member,
        force: true,
        ..
    } = kind
    {
        cancel_reinits(state, at, member, by);
    }
    record_request(state, at, id, kind, None, by);
    Ok(Applied::Changed)
}

/// Fails the member's open reinit requests, which a forced reinit supersedes.
fn cancel_reinits(state: &mut ClusterState, at: EntryContext, member: &MemberName, by: &str) {
    let is_reinit = |kind: &RequestKind| matches!(kind, RequestKind::Reinit { member: target, .. } if target == member);
    let reason = format!("superseded by a forced reinit from {by}");
    let mut ended = 0;
    for request in state.requests.values_mut() {
        if request.is_open() && is_reinit(&request.kind) {
            request.step = Step::Ended(RequestOutcome::Failed {
                why: reason.clone(),
            });
            ended += 1;
        }
    }
    if ended > 0 {
        let text = format!("reinit of {member} {reason}");
        record_history(state, at, EventKind::RequestEnded, None, text)
            .with(Detail::RequestFailed(RequestType::Reinit));
    }
}

/// Records a request that has already been validated.
pub(super) fn record_request(
    state: &mut ClusterState,
    at: EntryContext,
    id: &RequestId,
    kind: &RequestKind,
    limit_ms: Option<u64>,
    by: &str,
) {
    let request = Request {
        id: id.clone(),
        kind: kind.clone(),
        by: by.to_owned(),
        at_unix_ms: at.unix_ms,
        index: at.index,
        step: Step::Accepted,
        limit_ms,
    };
    state.requests.insert(id.clone(), request);
    trim_requests(state);
    record_history(
        state,
        at,
        EventKind::Request,
        None,
        format!("{} by {by}", kind.verb()),
    )
    .with(Detail::Request(kind.into()))
    .by(by);
}

pub(super) fn check_request(state: &ClusterState, kind: &RequestKind) -> Result<(), Rejected> {
    crate::cluster::conflicts::check_exclusive(state, kind.into())?;
    let target = kind.named_member();
    if let Some(name) = target {
        require_database(state, name)?;
    }
    let holder = state.granted().map(|epoch_state| &epoch_state.holder);
    if kind.moves_primary() {
        standby_cluster::check_own_primary(state)?;
        standby_cluster::check_no_demotion(state)?;
        restore::apply::check_move(state)?;
        if let Some(open) = state.moving_request() {
            return Err(Rejected::Refused(format!(
                "a {} is in progress (request {}); wait for it or cancel it",
                open.kind.verb(),
                open.id
            )));
        }
        if target.is_some() && target == holder {
            return Err(Rejected::Refused(format!(
                "{} is already the primary",
                target.map(MemberName::as_str).unwrap_or_default()
            )));
        }
    }
    if let RequestKind::Reinit {
        from_backup: true,
        from_primary: true,
        ..
    } = kind
    {
        let reason = "cannot reinitialize from both a backup and the primary";
        return Err(Rejected::Refused(reason.to_owned()));
    }
    if *kind == RequestKind::RestartPending {
        let open = state.open_requests();
        if let Some(other) = open.iter().find(|request| request.kind == *kind) {
            return Err(Rejected::Refused(format!(
                "a rolling restart is already in progress (request {})",
                other.id
            )));
        }
    }
    if matches!(kind, RequestKind::Switchover { .. }) && holder.is_none() {
        return Err(Rejected::Refused(
            "there is no primary to switch over from (see `clusterctl status`)".to_owned(),
        ));
    }
    if matches!(kind, RequestKind::Reinit { .. }) && target == holder {
        return Err(Rejected::Refused(
            "cannot reinitialize the primary; switch over first".to_owned(),
        ));
    }
    Ok(())
}

fn trim_requests(state: &mut ClusterState) {
    while state.requests.len() > REQUESTS_KEPT {
        let oldest = state
            .requests
            .values()
            .filter(|request| !request.is_open())
            .min_by_key(|request| request.index)
            .map(|request| request.id.clone());
        match oldest {
            Some(id) => state.requests.remove(&id),
            None => break,
        };
    }
}

fn open_request<'a>(
    state: &'a mut ClusterState,
    id: &RequestId,
) -> Result<&'a mut Request, Rejected> {
    match state.requests.get_mut(id) {
        Some(request) if request.is_open() => Ok(request),
        Some(_) => Err(Rejected::Refused(format!("request {id} has ended"))),
        None => Err(Rejected::Refused(format!("there is no request {id}"))),
    }
}

pub(crate) fn advance(
    state: &mut ClusterState,
    id: &RequestId,
    step: &Step,
) -> Result<Applied, Rejected> {
    let request = open_request(state, id)?;
    if matches!(step, Step::Ended(_)) {
        return Err(Rejected::Refused(
            "a request cannot be ended by a Step command; use End".to_owned(),
        ));
    }
    let is_new = request.step != *step;
    request.step = step.clone();
    Ok(changed(is_new))
}

pub(crate) fn end(
    state: &mut ClusterState,
    at: EntryContext,
    id: &RequestId,
    outcome: &RequestOutcome,
) -> Result<Applied, Rejected> {
    let request = open_request(state, id)?;
    request.step = Step::Ended(outcome.clone());
    let (verb, kind) = (request.kind.verb(), RequestType::from(&request.kind));
    let (text, detail) = match outcome {
        RequestOutcome::Done { text } => {
            (format!("{verb}: {text}"), Detail::RequestSucceeded(kind))
        }
        RequestOutcome::Failed { why } => {
            (format!("{verb} failed: {why}"), Detail::RequestFailed(kind))
        }
    };
    record_history(state, at, EventKind::RequestEnded, None, text).with(detail);
    Ok(Applied::Changed)
}
