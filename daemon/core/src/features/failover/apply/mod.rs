//! The life cycle of an epoch: grant, promotion, revocation and release.

pub(crate) mod missing_members;

use super::commands::Grant;
use crate::base::{
    Cause, Epoch, EpochState, LedgerEntry, Lsn, MemberKind, MemberName, Phase, Rejected, SealReport,
};
use crate::cluster::context::{Applied, EntryContext, epoch_state_mut, member_mut, record_history};
use crate::cluster::state::ClusterState;
use crate::features::history::detail::{Detail, PossibleLoss};
use crate::features::history::entry::EventKind;
use crate::features::replication::apply::sync_quorum;
use crate::features::sites::{self, standby_cluster};

/// Starts a new epoch, provided that the epoch, phase, incarnation and live sync quorums are
/// unchanged since the leader decided (compare-and-set).
pub(crate) fn grant(
    state: &mut ClusterState,
    at: EntryContext,
    grant: &Grant,
) -> Result<Applied, Rejected> {
    let expected = state.epoch().next();
    if grant.epoch != expected {
        return Err(Rejected::WrongEpoch {
            given: grant.epoch,
            due: expected,
        });
    }
    if let Some(epoch_state) = &state.latest_epoch
        && epoch_state.phase == Phase::Granted
    {
        return Err(Rejected::WrongPhase {
            epoch: epoch_state.epoch,
            phase: epoch_state.phase.to_string(),
            needed: "revoked or released",
        });
    }
    if state.system_identifier.is_none() {
        return Err(Rejected::InvalidState(
            "the cluster is not initialized yet".to_owned(),
        ));
    }
    let member = member_mut(state, &grant.member)?;
    if member.kind == MemberKind::Witness || member.incarnation != Some(grant.incarnation) {
        return Err(Rejected::WrongIncarnation {
            member: grant.member.clone(),
        });
    }
    if grant.live
        != state
            .live_quorums
            .iter()
            .map(|rule| rule.id)
            .collect::<Vec<_>>()
    {
        return Err(Rejected::LiveChanged);
    }
    let is_timeline_valid = if grant.continues {
        may_continue(state, grant)
    } else {
        grant.timeline > state.ledger.highest()
    };
    if !is_timeline_valid {
        return Err(Rejected::TimelineUsed(grant.timeline));
    }
    if state.is_stopped() {
        return Err(Rejected::InvalidState("the cluster is stopped".to_owned()));
    }
    crate::features::upgrade::apply::check_may_serve(state)?;
    standby_cluster::check_own_primary(state)?;
    if state.site.stops_primary() {
        standby_cluster::check_no_demotion(state)?;
    }
    sync_quorum::check_grant(state, grant)?;
    sites::apply::on_grant(state, grant.epoch);
    state.standby_leader = None;
    state.missing_told = None;
    state.last_quorum = grant.first_quorum.id;
    state.live_quorums.push(grant.first_quorum.clone());
    state.ledger.entries.push(LedgerEntry {
        epoch: grant.epoch,
        member: grant.member.clone(),
        incarnation: grant.incarnation,
        timeline: grant.timeline,
        parent: grant.parent,
        start: grant.start,
        fork: None,
    });
    state.fast_forward = None;
    state.latest_epoch = Some(EpochState {
        epoch: grant.epoch,
        holder: grant.member.clone(),
        incarnation: grant.incarnation,
        timeline: grant.timeline,
        start: grant.start,
        phase: Phase::Granted,
        fork: None,
        is_activated: false,
        reason: grant.reason.clone(),
        ended_because: None,
    });

    record_grant(state, at, grant);
    Ok(Applied::Changed)
}

fn record_grant(state: &mut ClusterState, at: EntryContext, grant: &Grant) {
    let mut text = grant.reason.to_string();
    text.extend(grant.loss.iter().map(|it| format!("; may be lost: {it}")));
    let loss = grant.loss.clone().map(|description| PossibleLoss {
        period_ms: grant.loss_period_ms,
        description,
    });
    let entry = record_history(state, at, EventKind::Granted, Some(&grant.member), text);
    entry.with(Detail::Granted(grant.reason.clone(), loss));
    entry.outage_ms = grant
        .last_write_unix_ms
        .and_then(|ms| at.unix_ms.checked_sub(ms));
}

/// Whether the grant continues a timeline that ends with its member's WAL, in every mode.
fn may_continue(state: &ClusterState, grant: &Grant) -> bool {
    let start = (grant.timeline, grant.start);
    let is_own = |seal: &&SealReport| {
        (&seal.member, seal.incarnation) == (&grant.member, grant.incarnation)
            && (seal.target, (seal.timeline, seal.end)) == (grant.epoch, start)
    };
    let own = grant.sealed.iter().find(is_own);
    grant.timeline == grant.parent
        && own.is_some_and(|own| state.continuation(own).is_some() && own.is_last(&grant.sealed))
}

/// Adds the event once, and only before the activation, which completes the account of the change.
pub(crate) fn record_unlogged_reset(
    state: &mut ClusterState,
    at: EntryContext,
    epoch: Epoch,
    member: &MemberName,
) -> Result<Applied, Rejected> {
    let is_late = held_by(state, epoch, member)?.is_activated;
    let mut entries = state.history.iter().filter(|entry| entry.epoch == epoch);
    if is_late || entries.any(|entry| entry.what == EventKind::UnloggedReset) {
        return Ok(Applied::Unchanged);
    }
    let text = "unlogged tables were emptied".to_owned();
    record_history(state, at, EventKind::UnloggedReset, Some(member), text);
    Ok(Applied::Changed)
}

pub(crate) fn revoke(
    state: &mut ClusterState,
    at: EntryContext,
    epoch: Epoch,
    reason: &Cause,
) -> Result<Applied, Rejected> {
    let epoch_state = epoch_state_mut(state, epoch)?;
    if epoch_state.phase != Phase::Granted {
        return Ok(Applied::Unchanged);
    }
    epoch_state.phase = Phase::Revoked;
    epoch_state.ended_because = Some(reason.clone());
    let holder = epoch_state.holder.clone();
    record_history(
        state,
        at,
        EventKind::Revoked,
        Some(&holder),
        reason.to_string(),
    )
    .with(Detail::Ended(reason.clone()));
    Ok(Applied::Changed)
}

pub(crate) fn release(
    state: &mut ClusterState,
    at: EntryContext,
    epoch: Epoch,
    member: &MemberName,
    reason: &Cause,
) -> Result<Applied, Rejected> {
    // A late `Release` for an earlier epoch is harmless and must succeed, so the sender stops
    // retrying.
    if epoch < state.epoch() {
        return Ok(Applied::Unchanged);
    }
    let epoch_state = held_by(state, epoch, member)?;
    if epoch_state.phase == Phase::Released {
        return Ok(Applied::Unchanged);
    }
    epoch_state.phase = Phase::Released;
    epoch_state
        .ended_because
        .get_or_insert_with(|| reason.clone());
    record_history(
        state,
        at,
        EventKind::Released,
        Some(member),
        reason.to_string(),
    )
    .with(Detail::Ended(reason.clone()));
    Ok(Applied::Changed)
}

/// The first measurement is kept. Nothing changes if the history no longer has the activation.
pub(crate) fn record_outage(state: &mut ClusterState, epoch: Epoch, outage_ms: u64) -> Applied {
    let mut newest = state.history.iter_mut().rev();
    match newest.find(|entry| entry.epoch == epoch && entry.what == EventKind::Activated) {
        Some(entry) if entry.outage_ms.is_none() => {
            entry.outage_ms = Some(outage_ms);
            Applied::Changed
        }
        Some(_) | None => Applied::Unchanged,
    }
}

pub(crate) fn promoted(
    state: &mut ClusterState,
    at: EntryContext,
    epoch: Epoch,
    member: &MemberName,
    fork: Lsn,
) -> Result<Applied, Rejected> {
    let epoch_state = held_by(state, epoch, member)?;
    if let Some(recorded) = epoch_state.fork {
        return if recorded == fork {
            Ok(Applied::Unchanged)
        } else {
            Err(Rejected::Refused(format!(
                "epoch {epoch} forked at {recorded}, not at {fork}"
            )))
        };
    }
    if fork < epoch_state.start {
        return Err(Rejected::Refused(format!(
            "fork LSN {fork} precedes the epoch's start LSN {}",
            epoch_state.start
        )));
    }
    epoch_state.fork = Some(fork);
    if let Some(entry) = state
        .ledger
        .entries
        .iter_mut()
        .find(|entry| entry.epoch == epoch)
    {
        entry.fork = Some(fork);
    }
    record_history(state, at, EventKind::Promoted, Some(member), String::new());
    Ok(Applied::Changed)
}

fn held_by<'a>(
    state: &'a mut ClusterState,
    epoch: Epoch,
    member: &MemberName,
) -> Result<&'a mut EpochState, Rejected> {
    let epoch_state = epoch_state_mut(state, epoch)?;
    if epoch_state.holder != *member {
        return Err(Rejected::Refused(format!(
            "{member} does not hold epoch {epoch}"
        )));
    }
    Ok(epoch_state)
}
