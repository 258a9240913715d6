//! Leader rules for failover: detecting a lost primary, choosing its successor, and activating it.

mod data_loss;
pub mod fallback;
mod fast_forward;
mod grant;
pub mod missing_members;
pub mod patience;
mod seal_wait;

use std::collections::BTreeMap;

use super::candidates::candidate::{Assessment, Candidate, assess};
use super::candidates::continuation;
use super::seals;
use crate::base::durability::Mode;
use crate::base::{Cause, MemberName, sync_quorum};
use crate::cluster::command::Command;
use crate::cluster::reason::Reason;
use crate::cluster::state::ClusterState;
use crate::cluster::verdict::{Verdict, propose};
use crate::cluster::view::{ClusterView, FLAPPING_THRESHOLD};
use crate::features::planned_work::leader::requests::requested_target;
use crate::features::planned_work::member::pause;
use crate::features::planned_work::target;
use crate::features::replication::leader::quorum_change::sync_standbys;
use crate::features::upgrade::state::UpgradeStage;
use crate::features::{restore, upgrade};
use data_loss::{awaits_archive, expected_loss, force, forced_target};
use fast_forward::{fast_forward, hand_over, source_at};
use grant::{grant_when_lease_allows, known_seals};
use seal_wait::must_wait_for_seals;

pub use fast_forward::could_replace_candidate;

/// Revokes the epoch if the primary has not renewed its lease for `suspect_after`, and the grant is
/// at least four renewal intervals old.
pub fn primary_lost(view: &ClusterView) -> Verdict {
    let Some(epoch_state) = view.state.granted() else {
        return Verdict::Pass;
    };
    let is_silent = view.base_age > view.times.suspect_after()
        && view.grant_age.is_none_or(|age| age >= view.times.renew * 4);
    if !is_silent {
        return Verdict::Pass;
    }
    if view.state.pause.is_some() {
        return Verdict::Wait(Reason::Paused);
    }
    if let Some(cause) = patience::reason_to_wait(view, epoch_state) {
        return Verdict::Wait(Reason::AwaitingPrimary(cause.to_owned()));
    }
    // After repeated failovers the primary gets its whole lease to recover. Once the lease has
    // expired it accepts no writes, so waiting longer would only prolong the outage.
    if view.recent_grants.len() >= FLAPPING_THRESHOLD && view.base_age <= view.times.lease {
        return Verdict::Wait(Reason::Flapping(view.recent_grants.len()));
    }
    propose(
        Command::Revoke {
            epoch: epoch_state.epoch,
            reason: Cause::PrimarySilent,
        },
        Reason::PrimarySilent(view.base_age),
    )
}

/// Chooses a primary and grants it the next epoch, if no epoch is currently granted.
pub fn succession(view: &ClusterView) -> Verdict {
    if view.state.system_identifier.is_none()
        || view.state.granted().is_some()
        || view.state.settings.standby_cluster.is_some()
    {
        return Verdict::Pass;
    }
    let wanted = requested_target(view);
    let is_paused = view.state.pause.is_some() && wanted.is_none() && !was_ended_by_request(view);
    if is_paused && pause::resumable_primary(view.state).is_none() {
        return Verdict::Wait(Reason::Paused);
    }
    let awaited = restore::leader::awaited(view).or_else(|| upgrade::leader::awaited(view));
    if let Some(waiting) = awaited.or_else(|| continuation::awaited(view)) {
        return Verdict::Wait(waiting);
    }
    let mut assessment = assess(view);
    if is_paused {
        assessment
            .candidates
            .retain(|candidate| candidate.was_primary);
        if assessment.candidates.is_empty() {
            return Verdict::Wait(Reason::Paused);
        }
    }
    let forced = forced_target(view);
    if let Some(asked) = forced.as_ref().filter(|it| awaits_archive(view, it.to)) {
        return Verdict::Wait(Reason::FetchArchivedWal(asked.to.clone()));
    }
    if let Some(waiting) =
        must_wait_for_seals(view, &assessment, forced.as_ref().map(|request| request.to))
    {
        return Verdict::Wait(waiting);
    }
    if let Some(asked) = &forced
        && let Some(forced) = force(view, &assessment, asked)
    {
        return grant_when_lease_allows(view, forced.0, &assessment, Some(forced.1));
    }
    // Only the source of an upgrade has the logical slots.
    let upgrade = view.state.upgrade_in(UpgradeStage::Starting);
    let upgrade = upgrade.filter(|_| view.state.is_new_generation());
    let preferred = wanted.as_ref().or_else(|| stopped_primary(view.state));
    let preferred = preferred.or(upgrade.map(|it| &it.spec.source));
    let preferred = preferred.or_else(|| continuation::keeper_of_unlogged(view));
    prefer(view, &mut assessment, preferred);
    let is_lossless = view.state.is_switching_version() || starts_after_stop(view.state);
    if (view.state.settings.mode != Mode::Async || is_lossless)
        && let Some(verdict) = prevent_data_loss(view, &assessment)
    {
        return verdict;
    }
    if let Some(verdict) = complete_site_wal(view, &assessment) {
        return verdict;
    }
    match assessment.candidates.first() {
        Some(best) => {
            if let Some(verdict) = hand_over(view, best) {
                return verdict;
            }
            let chosen = best.clone();
            let loss = expected_loss(view, &assessment, &chosen);
            grant_when_lease_allows(view, chosen, &assessment, loss)
        }
        None if !assessment.unsealed.is_empty() => {
            Verdict::Wait(Reason::Sealing(assessment.unsealed))
        }
        None => Verdict::Wait(Reason::NoCandidate(assessment.excluded)),
    }
}

/// Whether this is the first grant after a stop of the whole cluster, which loses nothing in any mode.
fn starts_after_stop(state: &ClusterState) -> bool {
    let final_wal = state.final_wal.as_ref();
    final_wal.is_some_and(|wal| wal.epoch == state.epoch())
}

/// Prevents the loss of acknowledged commits in the synchronous modes: waits until the seals block
/// every live sync quorum, and fast-forwards a candidate that is behind the most advanced member.
fn prevent_data_loss(view: &ClusterView, assessment: &Assessment) -> Option<Verdict> {
    let missing = seals::missing_seals(view.state, &known_seals(view, assessment));
    if !missing.is_empty() {
        let reachable: Vec<MemberName> = assessment
            .unsealed
            .iter()
            .filter(|name| missing.contains(name))
            .cloned()
            .collect();
        return Some(Verdict::Wait(if reachable.is_empty() {
            Reason::MissingMembers(missing.into_iter().collect())
        } else {
            Reason::Sealing(reachable)
        }));
    }
    let (first, best) = (assessment.candidates.first()?, assessment.best?);
    (first.position < best).then(|| fast_forward(view, assessment, first, best))
}

/// In the promotion of a site, in every mode: the candidate first gets all WAL that the site has,
/// which must include the WAL that the promotion was accepted for.
fn complete_site_wal(view: &ClusterView, assessment: &Assessment) -> Option<Verdict> {
    // A quorum recovery also keeps all WAL that its survivors have.
    if !view.state.is_site_promotion() && view.state.open_recovery().is_none() {
        return None;
    }
    let (first, best) = (assessment.candidates.first()?, assessment.best?);
    if first.position < best {
        return Some(fast_forward(view, assessment, first, best));
    }
    let required = view.state.site.promotion.as_ref()?.required?;
    let is_complete = sync_quorum::is_wal_prefix(
        &view.state.ledger,
        (required.timeline, required.lsn),
        (first.seal.timeline, first.seal.end),
    );
    (!is_complete).then(|| Verdict::Wait(Reason::SiteLacksWal(required.to_string())))
}

/// Whether the epoch ended on an operator's request. The cluster then gets a new primary even if it
/// is paused or the request has since been cancelled.
fn was_ended_by_request(view: &ClusterView) -> bool {
    let is_promoted_cluster = view.state.standby_leader.is_some();
    let cause = view
        .state
        .latest_epoch
        .as_ref()
        .and_then(|epoch_state| epoch_state.ended_because.as_ref());
    is_promoted_cluster || cause.is_some_and(Cause::is_deliberate)
}

/// The primary that stopped with the whole cluster, or for a demotion which was then aborted.
fn stopped_primary(state: &ClusterState) -> Option<&MemberName> {
    let epoch_state = state.own_epoch_state()?;
    let cause = epoch_state.ended_because.as_ref()?;
    (cause.is_shutdown() || *cause == Cause::DemoteCluster).then_some(&epoch_state.holder)
}

/// Moves the requested member to the front if it is at the best position or can fetch what it
/// lacks. A primary writes a few records after its last commit, which a standby that seals early
/// misses.
fn prefer(view: &ClusterView, assessment: &mut Assessment, wanted: Option<&MemberName>) {
    let (Some(wanted), Some(best)) = (wanted, assessment.candidates.first()) else {
        return;
    };
    let best = best.position;
    let is_acceptable = |candidate: &Candidate| {
        let position = candidate.position;
        // There is no fast-forward in `async` mode.
        let can_fetch = view.state.settings.mode != Mode::Async
            && source_at(view, assessment, candidate, best).is_some();
        let is_near = position.epoch == best.epoch
            && best.end.0.saturating_sub(position.end.0) <= target::SWITCHOVER_LAG;
        position >= best || can_fetch && is_near
    };
    if let Some(index) = assessment
        .candidates
        .iter()
        .position(|candidate| candidate.seal.member == *wanted && is_acceptable(candidate))
    {
        assessment.candidates[..=index].rotate_right(1);
    }
}

/// Activates the epoch, which admits clients, once the first sync quorum has flushed WAL up to the
/// promotion.
pub fn activation(view: &ClusterView) -> Verdict {
    let Some(epoch_state) = view.state.granted() else {
        return Verdict::Pass;
    };
    if epoch_state.is_activated {
        return Verdict::Pass;
    }
    let Some(fork) = epoch_state.fork else {
        return Verdict::Wait(Reason::WaitingForPromotion(epoch_state.holder.clone()));
    };
    let first = view
        .state
        .live_quorums
        .iter()
        .find(|rule| rule.epoch == epoch_state.epoch);
    match first {
        Some(rule) if rule.k == 0 => propose(
            Command::Activate {
                epoch: epoch_state.epoch,
                rule: rule.id,
                at: fork,
                by: BTreeMap::new(),
            },
            Reason::QuorumSatisfied,
        ),
        Some(rule) => match sync_standbys(view) {
            Verdict::Pass => Verdict::Wait(Reason::WaitingForConfirmation(rule.describe())),
            verdict => verdict,
        },
        None => Verdict::Wait(Reason::WaitingForPromotion(epoch_state.holder.clone())),
    }
}
