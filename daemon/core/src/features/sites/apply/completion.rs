//! The path that every promotion of a site takes, whichever command began it: the grant, the
//! activation, and then reprovisioning, migration and protection.

use std::collections::BTreeMap;

use super::handoff;
use super::role::{BY_CLUSTER, stale};
use crate::base::remote_primary::RemotePrimary;
use crate::base::{Epoch, Rejected, RequestId};
use crate::cluster::context::{Applied, EntryContext};
use crate::cluster::state::ClusterState;
use crate::features::history::entry::EventKind;
use crate::features::sites::state::{Handoff, HandoffStep, Promotion, SiteTerm, StepState};

/// Begins the promotion of an unpaired standby cluster whose `source` a change has just removed.
pub(crate) fn on_settings_change(
    state: &mut ClusterState,
    at: EntryContext,
    source: Option<RemotePrimary>,
) {
    let is_promoted = state.settings.standby_cluster.is_none() && state.standby_leader.is_some();
    let Some(source) = source.filter(|_| is_promoted && state.tracks_promotions()) else {
        return;
    };
    let site = &mut state.site;
    (site.handoff, site.revision) = (None, at.index);
    site.promotion = Some(Promotion {
        id: RequestId(format!("promotion-{}", at.index)),
        required: None,
        source,
        is_other_fenced: false,
    });
}

/// Whether the promotion ends an aborted switchover, so that no other site has had a primary.
fn is_reclaim(state: &ClusterState, promotion: &Promotion) -> bool {
    let demotion = state.site.demotion.as_ref();
    demotion.is_some_and(|demotion| demotion.id == promotion.id)
}

/// Records the first epoch of a promoted site. The standby leader must not be cleared yet.
pub(crate) fn on_grant(state: &mut ClusterState, epoch: Epoch) {
    let promotion = state.site.promotion.as_ref();
    if state.tracks_promotions()
        && state.standby_leader.is_some()
        && !promotion.is_some_and(|promotion| is_reclaim(state, promotion))
    {
        state.site.promoted_in = Some(epoch);
    }
}

/// A primary accepts writes, which ends a promotion of the site and starts the remaining steps.
pub(crate) fn on_activation(state: &mut ClusterState, at: EntryContext) {
    state.site.opens_without_asking = false;
    let Some(promotion) = state.site.promotion.take() else {
        return;
    };
    state.site.revision = at.index;
    let continues = state.tracks_promotions() && !is_reclaim(state, &promotion);
    let change = continues.then(|| state.last_change()).flatten();
    let handoff = state.site.handoff.as_ref();
    if handoff.is_some_and(|handoff| handoff.is_running(HandoffStep::Promotion)) {
        handoff::promoted(state, at);
    } else if continues {
        let by = change.as_ref().and_then(|change| change.by.as_deref());
        state.site.handoff = Some(completion(promotion.id, at, by.unwrap_or(BY_CLUSTER)));
        handoff::start(state, at, HandoffStep::Reprovisioning, None);
    }
    if !continues {
        return;
    }
    state.site.outage_ms = change.and_then(|change| change.outage.measurement());
    // An operator who goes step by step decides when the clients move.
    let handoff = state.site.handoff.as_ref();
    if handoff.is_some_and(|handoff| handoff.promote_by.is_some()) {
        handoff::start(state, at, HandoffStep::Migration, None);
    }
    handoff::start(state, at, HandoffStep::Protection, None);
}

/// A handoff in which only the steps after the promotion remain.
fn completion(id: RequestId, at: EntryContext, by: &str) -> Handoff {
    let done = |step| {
        let detail = match step {
            HandoffStep::Promotion => "by a site switchover or `promote-cluster`",
            _ => "not needed",
        };
        let (at_unix_ms, detail) = (at.unix_ms, detail.to_owned());
        (
            step,
            StepState::Done {
                at_unix_ms,
                detail,
                test_restore: None,
            },
        )
    };
    let steps = HandoffStep::ALL.into_iter();
    let steps = steps.filter(|step| *step <= HandoffStep::Promotion);
    Handoff {
        id,
        by: by.to_owned(),
        at_unix_ms: at.unix_ms,
        confirmation: None,
        is_frozen: false,
        promote_by: Some(by.to_owned()),
        steps: steps.map(done).collect::<BTreeMap<_, _>>(),
    }
}

/// Adds the other site's measurement to the event with which this one gave way in `term`.
pub(super) fn record_outage(
    state: &mut ClusterState,
    term: &SiteTerm,
    outage_ms: u64,
) -> Result<Applied, Rejected> {
    if state.site.term != *term || state.site.owns_term() || state.site.outage_ms.is_some() {
        return stale();
    }
    state.site.outage_ms = Some(outage_ms);
    let kinds = [EventKind::SiteDemoted, EventKind::SiteSuperseded];
    let mut newest = state.history.iter_mut().rev();
    if let Some(entry) = newest.find(|entry| kinds.contains(&entry.what)) {
        entry.outage_ms.get_or_insert(outage_ms);
    }
    Ok(Applied::Changed)
}
