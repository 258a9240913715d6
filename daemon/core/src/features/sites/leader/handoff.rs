//! The leader rule that completes or fails the steps of a handoff.
//!
//! Operators start the steps up to the promotion, or ask for it in advance. The primary's daemon runs
//! the migration and the protection.

use std::time::Duration;

use super::readiness::end_of;
use super::term::is_fenced;
use super::{other, propose_site};
use crate::base::{PostgresStatus, WalEnd};
use crate::cluster::reason::Reason;
use crate::cluster::verdict::Verdict;
use crate::cluster::view::ClusterView;
use crate::features::failover::candidates::candidate::collect_seals;
use crate::features::membership::absent::Absent;
use crate::features::sites::commands::SiteCommand;
use crate::features::sites::origin::SITE_CONTINUITY;
use crate::features::sites::state::{Confirmation, Contact, Handoff, HandoffStep};

/// How long the replay of the archive up to the confirmed position may make no progress.
const REPLAY_TIMEOUT: Duration = Duration::from_secs(3600);
/// How long sealing, choosing a primary or restoring the standbys may make no progress.
const STEP_TIMEOUT: Duration = Duration::from_secs(300);
/// How long a reachable site may take to stop its primary.
const FENCE_TIMEOUT: Duration = Duration::from_secs(150);

/// The state of a running step.
enum Progress {
    Done(String),
    /// What is missing, and the time without progress after which the step fails.
    Waiting(String, Duration),
}

/// Ends the running steps of the handoff, and restarts it if a participant fails.
pub fn advance_handoff(view: &ClusterView) -> Verdict {
    let site = &view.state.site;
    let Some(handoff) = &site.handoff else {
        return record_feature_version(view);
    };
    // The first grant clears the standby leader. After it, failures are ordinary failovers.
    let confirmation = site.confirmation();
    let confirmation = confirmation.filter(|_| view.state.standby_leader.is_some());
    if let Some(confirmation) = confirmation
        && let Some(verdict) = before_promotion(view, handoff, confirmation)
    {
        return verdict;
    }
    let mut waiting = Verdict::Pass;
    for step in HandoffStep::ALL {
        let Some(attempt) = handoff.attempt(step) else {
            continue;
        };
        let progress = match (step, confirmation) {
            (HandoffStep::Deprovisioning, _) => deprovisioning(view),
            (HandoffStep::Resolution, Some(confirmed)) => resolution(view, handoff, confirmed),
            (HandoffStep::Reprovisioning, _) => reprovisioning(view),
            _ => continue,
        };
        let (is_success, detail) = match progress {
            Progress::Done(detail) => (true, detail),
            Progress::Waiting(cause, limit) if stalled_for(view, step) >= limit => (false, cause),
            Progress::Waiting(cause, _) => {
                waiting = Verdict::Wait(Reason::Handoff(format!("{step}: {cause}")));
                continue;
            }
        };
        let reason = Reason::Handoff(format!("{step}: {detail}"));
        let end = SiteCommand::EndStep {
            step,
            attempt,
            is_success,
            detail,
            test_restore: None,
        };
        return propose_site(end, reason);
    }
    match waiting {
        Verdict::Pass => record_feature_version(view),
        waiting => waiting,
    }
}

/// The time since the handoff changed, or a member that `step` waits for made progress.
fn stalled_for(view: &ClusterView, step: HandoffStep) -> Duration {
    let age = view.site.unchanged_for;
    match view.state.site.confirmation() {
        // It waits for the other site.
        _ if step == HandoffStep::Deprovisioning => age,
        Some(confirmation) => view.stalled_for(age, confirmation.members.keys()),
        None => view.stalled_for(age, view.state.members.keys()),
    }
}

/// Makes a standby cluster or a paired site track its promotions. Log entries from before that
/// must still be applied without it.
fn record_feature_version(view: &ClusterView) -> Verdict {
    let (state, version) = (view.state, SITE_CONTINUITY);
    let is_site = state.current_standby_leader().is_some() || state.site.pairing.is_some();
    if !is_site || state.tracks_promotions() {
        return Verdict::Pass;
    }
    let text = format!("every member supports feature version {version}");
    let record = SiteCommand::RecordFeatureVersion { version };
    propose_site(record, Reason::SiteUpdated(text))
}

/// Restarts the handoff, stops replication once a participant has the confirmed WAL, or starts a
/// promotion that was requested with the resolution.
fn before_promotion(
    view: &ClusterView,
    handoff: &Handoff,
    confirmation: &Confirmation,
) -> Option<Verdict> {
    let is_overdue = handoff.is_running(HandoffStep::Promotion)
        && stalled_for(view, HandoffStep::Promotion) >= STEP_TIMEOUT;
    let overdue = is_overdue.then(|| "no member could be promoted in time".to_owned());
    if let Some(cause) = failed_participant(view, confirmation).or(overdue) {
        let (revision, reason) = (view.state.site.revision, Reason::Handoff(cause.clone()));
        let restart = SiteCommand::RestartHandoff { revision, cause };
        return Some(propose_site(restart, reason));
    }
    if let Some(by) = &handoff.promote_by
        && handoff.is_done(HandoffStep::Resolution)
        && !handoff.is_running(HandoffStep::Promotion)
    {
        let begin = SiteCommand::BeginStep {
            id: handoff.id.clone(),
            step: HandoffStep::Promotion,
            by: by.clone(),
        };
        let text = "the state is resolved; starting the promotion".to_owned();
        return Some(propose_site(begin, Reason::Handoff(text)));
    }
    let attempt = handoff.attempt(HandoffStep::Resolution)?;
    let reports = confirmation
        .members
        .keys()
        .filter_map(|name| view.fresh(name));
    let mut ends = reports.filter_map(end_of);
    // A member on a later timeline can never reach the position; the seals then fail the step.
    (!handoff.is_frozen && ends.any(|end| end >= confirmation.end)).then(|| {
        let text = "stopping replication from the other site".to_owned();
        propose_site(SiteCommand::Freeze { attempt }, Reason::Handoff(text))
    })
}

fn failed_participant(view: &ClusterView, confirmation: &Confirmation) -> Option<String> {
    confirmation.members.iter().find_map(|(name, incarnation)| {
        let member = view.state.members.get(name);
        if member.and_then(|member| member.incarnation) != Some(*incarnation) {
            Some(format!("the data directory of {name} was replaced"))
        } else {
            (view.silent_for(name) > view.times.lease).then(|| format!("{name} is unreachable"))
        }
    })
}

fn resolution(view: &ClusterView, handoff: &Handoff, confirmation: &Confirmation) -> Progress {
    let wanted = confirmation.end;
    if !handoff.is_frozen {
        let text = format!("no participating member has all WAL up to {wanted}");
        return Progress::Waiting(text, REPLAY_TIMEOUT);
    }
    let sealed = collect_seals(view, view.state.epoch().next()).sealed;
    let mut best = None;
    for name in confirmation.members.keys() {
        let Some(seal) = sealed.iter().find(|seal| seal.member == *name) else {
            let text = format!("{name} has not verified its end of WAL");
            return Progress::Waiting(text, STEP_TIMEOUT);
        };
        let (timeline, lsn) = (seal.timeline, seal.end);
        best = best.max(Some(WalEnd { timeline, lsn }).filter(|end| end.includes(wanted)));
    }
    match best {
        Some(end) => Progress::Done(format!("verified WAL up to {end}")),
        None => {
            let text =
                format!("no participating member is verified to have the WAL up to {wanted}");
            Progress::Waiting(text, Duration::ZERO)
        }
    }
}

fn deprovisioning(view: &ClusterView) -> Progress {
    let Some(pairing) = &view.state.site.pairing else {
        let text = "the sites are not paired, so the operator must fence the lost site";
        return Progress::Done(text.to_owned());
    };
    let name = &pairing.other_name;
    match other(view) {
        Some(other) if is_fenced(view, other) => Progress::Done(format!("{name} is fenced")),
        None if view.site.contact == Contact::Unreachable => Progress::Done(format!(
            "{name} is unreachable and NOT fenced; it stops writing when it reaches this site"
        )),
        _ => Progress::Waiting(format!("{name} has not stopped its primary"), FENCE_TIMEOUT),
    }
}

/// Whether every standby that is up follows the primary, with synchronous replication as configured.
pub(super) fn is_reprovisioned(view: &ClusterView) -> bool {
    matches!(reprovisioning(view), Progress::Done(_))
}

fn reprovisioning(view: &ClusterView) -> Progress {
    let state = view.state;
    let (Some(epoch), Some(quorum)) = (state.granted(), state.activated_quorum()) else {
        return Progress::Waiting("no primary accepts writes".to_owned(), STEP_TIMEOUT);
    };
    let (mut standbys, mut eligible, down) = (0, 0, Absent::lasting(view));
    for (name, _) in state
        .databases()
        .filter(|(name, _)| **name != epoch.holder && !down.contains(name))
    {
        let report = view.fresh(name);
        if let Some(busy) = report.and_then(|report| report.busy.as_ref()) {
            return Progress::Waiting(format!("{name} is busy with {}", busy.with), Duration::MAX);
        }
        let follows = report.is_some_and(|report| match &report.postgres {
            PostgresStatus::Standby(standby) => {
                let follows = standby.follows.as_ref();
                follows.is_some_and(|follows| follows.epoch == epoch.epoch)
                    && state.is_replicating(name, standby)
            }
            _ => false,
        });
        if !follows {
            return Progress::Waiting(format!("{name} does not follow the primary"), STEP_TIMEOUT);
        }
        standbys += 1;
        eligible += u32::from(state.sync_priority(name) > 0);
    }
    if quorum.k < state.settings.wanted_k().min(eligible) {
        let text = "synchronous replication is not restored".to_owned();
        return Progress::Waiting(text, STEP_TIMEOUT);
    }
    let text = format!("standbys: {standbys}; synchronous: {}", quorum.k);
    Progress::Done(if down.is_empty() {
        text
    } else {
        format!("{text}; {down}")
    })
}
