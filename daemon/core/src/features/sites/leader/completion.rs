//! The leader rule that starts the steps after a site's promotion again, so that none waits for an
//! operator once its obstacle is gone.

use super::handoff::is_reprovisioned;
use super::{other, propose_site};
use crate::cluster::reason::Reason;
use crate::cluster::verdict::Verdict;
use crate::cluster::view::ClusterView;
use crate::features::sites::commands::SiteCommand;
use crate::features::sites::state::{Handoff, HandoffStep, StepState};

/// The limits of the delay before a failed protection is repeated, in milliseconds.
const MIN_RETRY_MS: u64 = 10_000;
const MAX_RETRY_MS: u64 = 86_400_000;

/// Starts a step that is due at a promoted site, or records the outage at a demoted one.
pub fn complete_promotion(view: &ClusterView) -> Verdict {
    let state = view.state;
    if !state.tracks_promotions() {
        return Verdict::Pass;
    }
    if state.settings.standby_cluster.is_some() {
        return record_outage(view).unwrap_or(Verdict::Pass);
    }
    let handoff = state.site.handoff.as_ref();
    let Some(handoff) = handoff.filter(|handoff| handoff.is_done(HandoffStep::Promotion)) else {
        return Verdict::Pass;
    };
    let mut steps = HandoffStep::ALL.into_iter();
    let Some(step) = steps.find(|step| is_due(view, handoff, *step)) else {
        return Verdict::Pass;
    };
    let begin = SiteCommand::BeginStep {
        id: handoff.id.clone(),
        step,
        by: "cluster".to_owned(),
    };
    propose_site(begin, Reason::Handoff(format!("starting the {step}")))
}

fn is_due(view: &ClusterView, handoff: &Handoff, step: HandoffStep) -> bool {
    let site = &view.state.site;
    match (step, handoff.steps.get(&step)) {
        // The lost site has rejoined, so the step only notes that it is fenced.
        (HandoffStep::Deprovisioning, None) => site.pairing.is_some() && !site.is_other_lost,
        (HandoffStep::Reprovisioning, Some(StepState::Failed { .. })) => is_reprovisioned(view),
        (HandoffStep::Protection, Some(StepState::Failed { at_unix_ms, .. })) => {
            may_protect_again(view, handoff, *at_unix_ms)
        }
        // Like any other hook, a failed `on_handoff` is not repeated.
        _ => false,
    }
}

/// Each attempt takes a full backup, so the delay doubles.
fn may_protect_again(view: &ClusterView, handoff: &Handoff, failed_unix_ms: u64) -> bool {
    let primary = view.state.granted().filter(|epoch| epoch.is_activated);
    let report = primary.and_then(|epoch| view.fresh(&epoch.holder));
    let delay = failed_unix_ms.saturating_sub(handoff.at_unix_ms);
    let due = failed_unix_ms.saturating_add(delay.clamp(MIN_RETRY_MS, MAX_RETRY_MS));
    report.is_some_and(|report| report.health.backups.has_repository)
        && view.state.pause.is_none()
        && view.wall_unix_ms >= Some(due)
}

fn record_outage(view: &ClusterView) -> Option<Verdict> {
    let site = &view.state.site;
    let is_unknown = site.outage_ms.is_none() && !site.owns_term();
    let other = other(view).filter(|other| is_unknown && other.term == site.term)?;
    let record = SiteCommand::RecordSiteOutage {
        term: site.term.clone(),
        outage_ms: other.outage_ms?,
    };
    let text = "the other site accepts writes".to_owned();
    Some(propose_site(record, Reason::SiteUpdated(text)))
}
