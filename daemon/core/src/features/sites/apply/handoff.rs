//! Commands that record the steps of a handoff.

use std::collections::BTreeMap;

use super::demotion;
use super::role::{
    BY_CLUSTER, become_active, claim_term, refused, require_passive, set_source, stale,
};
use crate::base::{Rejected, RequestId};
use crate::cluster::context::{Applied, EntryContext, record_action, require_database};
use crate::cluster::state::ClusterState;
use crate::features::history::detail::Detail;
use crate::features::history::entry::EventKind;
use crate::features::sites::state::{
    Confirmation, Handoff, HandoffStep, Promotion, StepState, TestRestore,
};
use crate::legacy::stored_text;

/// The handoff that has not promoted a primary yet, or a new one.
fn pending_or_new<'a>(
    state: &'a mut ClusterState,
    at: EntryContext,
    id: &RequestId,
    by: &str,
) -> &'a mut Handoff {
    let handoff = &mut state.site.handoff;
    handoff.take_if(|handoff| handoff.is_done(HandoffStep::Promotion));
    handoff.get_or_insert_with(|| Handoff {
        id: id.clone(),
        by: by.to_owned(),
        at_unix_ms: at.unix_ms,
        confirmation: None,
        is_frozen: false,
        promote_by: None,
        steps: BTreeMap::new(),
    })
}

fn set_step(state: &mut ClusterState, step: HandoffStep, to: StepState) {
    if let Some(handoff) = &mut state.site.handoff {
        handoff.steps.insert(step, to);
    }
}

pub(super) fn start(
    state: &mut ClusterState,
    at: EntryContext,
    step: HandoffStep,
    by: Option<&str>,
) {
    let (at_unix_ms, attempt) = (at.unix_ms, at.index);
    let running = StepState::Running {
        at_unix_ms,
        attempt,
    };
    set_step(state, step, running);
    record_action(state, at, EventKind::Handoff, by, format!("{step} started"));
}

fn succeed(
    state: &mut ClusterState,
    at: EntryContext,
    step: HandoffStep,
    detail: String,
    test_restore: Option<TestRestore>,
) {
    let (text, at_unix_ms) = (format!("{step}: {detail}"), at.unix_ms);
    let test = test_restore.unwrap_or_else(|| stored_text::test_restore(step, true, &detail));
    let done = StepState::Done {
        at_unix_ms,
        detail,
        test_restore,
    };
    set_step(state, step, done);
    record_action(state, at, EventKind::HandoffStepCompleted, None, text)
        .with(Detail::Step(step, test));
}

fn fail(
    state: &mut ClusterState,
    at: EntryContext,
    step: HandoffStep,
    cause: &str,
    test_restore: Option<TestRestore>,
) {
    if step.restarts_on_failure() {
        discard_confirmation(state, at);
    }
    let (text, at_unix_ms) = (format!("{step}: {cause}"), at.unix_ms);
    let test = test_restore.unwrap_or_else(|| stored_text::test_restore(step, false, cause));
    let cause = cause.to_owned();
    set_step(state, step, StepState::Failed { at_unix_ms, cause });
    record_action(state, at, EventKind::HandoffFailed, None, text).with(Detail::Step(step, test));
}

/// Makes the site follow its source again. No epoch may have been granted since the confirmation.
fn discard_confirmation(state: &mut ClusterState, at: EntryContext) {
    if let Some(handoff) = &mut state.site.handoff {
        (handoff.confirmation, handoff.is_frozen) = (None, false);
        handoff.promote_by = None;
        handoff.steps.retain(|step, _| !step.restarts_on_failure());
    }
    if let Some(promotion) = state.site.promotion.take() {
        state.fast_forward = None;
        set_source(state, at, Some(promotion.source), false, BY_CLUSTER);
    }
}

pub(super) fn resolve(
    state: &mut ClusterState,
    at: EntryContext,
    id: &RequestId,
    (confirmation, promotes): (&Confirmation, bool),
    by: &str,
) -> Result<Applied, Rejected> {
    if state.site.confirmation() == Some(confirmation) {
        let handoff = pending_or_new(state, at, id, by);
        if !promotes || handoff.promote_by.is_some() {
            return Ok(Applied::Unchanged);
        }
        handoff.promote_by = Some(by.to_owned());
        return Ok(Applied::Changed);
    }
    require_passive(state)?;
    for (name, incarnation) in &confirmation.members {
        require_database(state, name)?;
        if state
            .members
            .get(name)
            .and_then(|member| member.incarnation)
            != Some(*incarnation)
        {
            let member = name.clone();
            return Err(Rejected::WrongIncarnation { member });
        }
    }
    let mut members = confirmation.members.keys();
    if members.all(|name| state.never_promoted(name).is_some()) {
        return refused("none of the chosen members may be promoted (see `clusterctl explain`)");
    }
    pending_or_new(state, at, id, by);
    discard_confirmation(state, at);
    let handoff = pending_or_new(state, at, id, by);
    handoff.confirmation = Some(confirmation.clone());
    handoff.promote_by = promotes.then(|| by.to_owned());
    let detail = format!("all WAL up to {} survives", confirmation.end);
    succeed(state, at, HandoffStep::Confirmation, detail, None);
    start(state, at, HandoffStep::Resolution, Some(by));
    Ok(Applied::Changed)
}

pub(super) fn freeze(state: &mut ClusterState, attempt: u64) -> Result<Applied, Rejected> {
    match &mut state.site.handoff {
        Some(handoff) if handoff.attempt(HandoffStep::Resolution) == Some(attempt) => {
            handoff.is_frozen = true;
            Ok(Applied::Changed)
        }
        _ => stale(),
    }
}

pub(super) fn begin_step(
    state: &mut ClusterState,
    at: EntryContext,
    id: &RequestId,
    step: HandoffStep,
    by: &str,
) -> Result<Applied, Rejected> {
    let handoff = state.site.handoff.as_ref();
    let is_done = |step| handoff.is_some_and(|handoff| handoff.is_done(step));
    let is_running = |step| handoff.is_some_and(|handoff| handoff.is_running(step));
    let is_passive = state.settings.standby_cluster.is_some();
    // A standby cluster with a completed handoff was demoted since, and begins a new one.
    let is_promoted = is_done(HandoffStep::Promotion) && !is_passive;
    let is_earlier = is_done(HandoffStep::Promotion) && is_passive;
    if is_running(step) || is_done(step) && !is_earlier {
        return Ok(Applied::Unchanged);
    }
    match step {
        HandoffStep::Confirmation | HandoffStep::Resolution => {
            return refused("this step needs a report: run `clusterctl handoff reset-state`");
        }
        HandoffStep::Deprovisioning if is_promoted || is_running(HandoffStep::Promotion) => {
            set_source(state, at, None, !state.site.is_other_lost, by);
        }
        HandoffStep::Deprovisioning => {
            require_passive(state)?;
            pending_or_new(state, at, id, by);
            claim_once(state, at);
        }
        HandoffStep::Promotion if is_done(HandoffStep::Resolution) && !is_earlier => {
            promote(state, at, by)?;
        }
        HandoffStep::Promotion => {
            return refused(
                "the state is not resolved: run `clusterctl handoff reset-state` first",
            );
        }
        HandoffStep::Reprovisioning | HandoffStep::Migration | HandoffStep::Protection => {
            if !is_promoted {
                return refused(
                    "this site has not been promoted (see `clusterctl handoff status`)",
                );
            }
        }
    }
    start(state, at, step, Some(by));
    Ok(Applied::Changed)
}

/// Begins this site's term, unless an earlier step of the handoff did.
fn claim_once(state: &mut ClusterState, at: EntryContext) {
    let id = state
        .site
        .handoff
        .as_ref()
        .map(|handoff| handoff.id.clone());
    if let Some(id) = id.filter(|id| id.0 != state.site.term.id) {
        demotion::fail(state, at, "an operator began a handoff to this site");
        claim_term(state, &id);
    }
}

fn promote(state: &mut ClusterState, at: EntryContext, by: &str) -> Result<(), Rejected> {
    let source = require_passive(state)?;
    let (Some(handoff), Some(confirmed)) = (&state.site.handoff, state.site.confirmation()) else {
        return stale();
    };
    let keeps_slot = !handoff.steps.contains_key(&HandoffStep::Deprovisioning);
    let promotion = Promotion {
        id: handoff.id.clone(),
        required: Some(confirmed.end),
        source,
        is_other_fenced: false,
    };
    claim_once(state, at);
    become_active(state, at, promotion, keeps_slot, by);
    Ok(())
}

/// Completes the promotion. The cluster restores its standbys by itself, so that step starts too.
pub(super) fn promoted(state: &mut ClusterState, at: EntryContext) {
    let Some(epoch) = state.granted() else {
        return;
    };
    let detail = format!("{} is primary on timeline {}", epoch.holder, epoch.timeline);
    succeed(state, at, HandoffStep::Promotion, detail, None);
    start(state, at, HandoffStep::Reprovisioning, None);
}

pub(super) fn end_step(
    state: &mut ClusterState,
    at: EntryContext,
    (step, attempt): (HandoffStep, u64),
    is_success: bool,
    detail: &str,
    test_restore: Option<TestRestore>,
) -> Result<Applied, Rejected> {
    let handoff = state.site.handoff.as_ref();
    let running = handoff.and_then(|handoff| handoff.attempt(step));
    // A promotion ends with the activation or with a restart of the handoff.
    if running != Some(attempt) || step == HandoffStep::Promotion {
        return stale();
    }
    if is_success {
        succeed(state, at, step, detail.to_owned(), test_restore);
    } else {
        fail(state, at, step, detail, test_restore);
    }
    Ok(Applied::Changed)
}

pub(super) fn restart(
    state: &mut ClusterState,
    at: EntryContext,
    revision: u64,
    cause: &str,
) -> Result<Applied, Rejected> {
    let site = &state.site;
    if site.revision != revision || site.confirmation().is_none() || state.standby_leader.is_none()
    {
        return stale();
    }
    let step = match site.promotion {
        Some(_) => HandoffStep::Promotion,
        None => HandoffStep::Resolution,
    };
    fail(state, at, step, cause, None);
    Ok(Applied::Changed)
}

pub(super) fn cancel(
    state: &mut ClusterState,
    at: EntryContext,
    by: &str,
) -> Result<Applied, Rejected> {
    let Some(handoff) = &state.site.handoff else {
        return refused("no handoff is in progress");
    };
    let is_granted = state.site.promotion.is_some() && state.standby_leader.is_none();
    if is_granted || handoff.is_done(HandoffStep::Promotion) {
        return refused("the handoff has already promoted a member of this site");
    }
    let text = if handoff.id.0 == state.site.term.id {
        "cancelled; the other site is fenced, so one of the two sites must be promoted"
    } else {
        "cancelled; this site follows its source again"
    };
    discard_confirmation(state, at);
    state.site.handoff = None;
    record_action(
        state,
        at,
        EventKind::HandoffFailed,
        Some(by),
        text.to_owned(),
    );
    Ok(Applied::Changed)
}
