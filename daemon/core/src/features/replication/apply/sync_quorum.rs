//! Commands for sync quorums and durability settings, and the checks that keep a grant from losing
//! acknowledged writes.
//!
//! `Grant` and `Propose` add live quorums and never remove any. `Activate` removes all older
//! quorums, and `Withdraw` removes one proposal. See `docs/internals/design.md`, section 7.

use std::collections::BTreeMap;

use crate::base::durability::Mode;
use crate::base::sync_quorum::describe_tolerance;
use crate::base::sync_quorum::is_wal_prefix;
use crate::base::{
    Epoch, Incarnation, Lsn, MemberName, Rejected, SealReport, SyncQuorum, SyncQuorumId,
};
use crate::cluster::context::{
    Applied, EntryContext, changed, epoch_state_mut, record_history, require_granted,
};
use crate::cluster::state::ClusterState;
use crate::features::failover::commands::Grant;
use crate::features::failover::seals::missing_seals;
use crate::features::failover::state::FastForward;
use crate::features::history::detail::Detail;
use crate::features::history::entry::EventKind;
use crate::features::planned_work::state::request::{RequestKind, Step};
use crate::features::restore;
use crate::features::settings::values::Durability;

/// Maximum number of open proposals. The leader needs two (a change, then a degradation while it is
/// in progress); more indicate a fault that would grow the list without bound.
const MAX_PROPOSALS: usize = 8;

/// Checks the durability conditions of a grant: the sealed members block every live sync quorum,
/// and none has more WAL than the candidate. These two checks are skipped in `async` mode, and for
/// a forced failover whose grant records the possible loss.
pub(crate) fn check_grant(state: &ClusterState, grant: &Grant) -> Result<(), Rejected> {
    check_new_quorum(state, &grant.first_quorum, grant.epoch, &grant.member)?;
    let own = (&grant.member, grant.incarnation);
    restore::apply::check_grant(state, own, (grant.parent, grant.start))?;
    if state.settings.mode == Mode::Async {
        return Ok(());
    }
    for seal in &grant.sealed {
        check_seal(state, grant, seal)?;
    }
    let own = grant.sealed.iter().find(|seal| seal.member == grant.member);
    if own.is_none_or(|own| own.timeline != grant.parent || own.end != grant.start) {
        return Err(Rejected::BadSeal {
            member: grant.member.clone(),
            why: "the grant's start position differs from the sealed position".to_owned(),
        });
    }
    check_first_quorum(state, grant)?;
    if is_forced(state, &grant.member) && grant.loss.is_some() {
        return Ok(());
    }
    let missing = missing_seals(state, &grant.sealed);
    if !missing.is_empty() {
        return Err(Rejected::NotBlocked {
            missing: missing.into_iter().collect(),
        });
    }
    check_best(state, grant)
}

fn check_seal(state: &ClusterState, grant: &Grant, seal: &SealReport) -> Result<(), Rejected> {
    let refuse = |reason: &str| {
        Err(Rejected::BadSeal {
            member: seal.member.clone(),
            why: reason.to_owned(),
        })
    };
    if seal.target != grant.epoch {
        return refuse("it is for another epoch");
    }
    let member = state.members.get(&seal.member);
    if member.and_then(|member| member.incarnation) != Some(seal.incarnation) {
        return refuse("the data directory has been replaced or rewound");
    }
    let position = (seal.timeline, seal.end);
    if state.ledger.position(position.0, position.1).is_none() {
        return refuse("its timeline is not in the ledger");
    }
    restore::apply::check_grant(state, (&seal.member, seal.incarnation), position)
}

/// Checks that the first sync quorum has k > 0 and contains only sealed members whose WAL is a
/// prefix of the candidate's.
fn check_first_quorum(state: &ClusterState, grant: &Grant) -> Result<(), Rejected> {
    let quorum = &grant.first_quorum;
    if quorum.k == 0 {
        return Err(Rejected::BadRule(
            "the first synchronous quorum of an epoch must require at least one standby".to_owned(),
        ));
    }
    for name in quorum.set.keys() {
        let is_verified = grant.sealed.iter().any(|seal| {
            let end = (seal.timeline, seal.end);
            seal.member == *name && is_wal_prefix(&state.ledger, end, (grant.parent, grant.start))
        });
        if !is_verified {
            return Err(Rejected::BadRule(format!(
                "{name} is not sealed, or its WAL is not a prefix of the WAL of {}",
                grant.member
            )));
        }
    }
    Ok(())
}

fn check_best(state: &ClusterState, grant: &Grant) -> Result<(), Rejected> {
    let own = state.ledger.position(grant.parent, grant.start);
    let ahead = grant
        .sealed
        .iter()
        .find(|seal| state.ledger.position(seal.timeline, seal.end) > own);
    match ahead {
        Some(best) => Err(Rejected::BehindBest {
            member: grant.member.clone(),
            best: best.member.clone(),
        }),
        None => Ok(()),
    }
}

/// Whether an operator forced a failover to this member and so accepted data loss.
fn is_forced(state: &ClusterState, member: &MemberName) -> bool {
    state.requests.values().any(|request| {
        request.is_open()
            && matches!(request.step, Step::Moving { .. })
            && matches!(&request.kind, RequestKind::Failover { to } if to == member)
    })
}

fn check_new_quorum(
    state: &ClusterState,
    quorum: &SyncQuorum,
    epoch: Epoch,
    primary: &MemberName,
) -> Result<(), Rejected> {
    let expected = SyncQuorumId(state.last_quorum.0 + 1);
    if quorum.id != expected {
        return Err(Rejected::BadRule(format!(
            "invalid synchronous quorum id {} (expected {expected})",
            quorum.id
        )));
    }
    if quorum.epoch != epoch {
        return Err(Rejected::BadRule(format!(
            "the synchronous quorum belongs to epoch {}",
            quorum.epoch
        )));
    }
    for (name, incarnation) in &quorum.set {
        let member = state
            .members
            .get(name)
            .ok_or_else(|| Rejected::UnknownMember(name.clone()))?;
        if member.incarnation != Some(*incarnation) {
            return Err(Rejected::WrongIncarnation {
                member: name.clone(),
            });
        }
    }
    if quorum.set.contains_key(primary) {
        return Err(Rejected::BadRule(format!(
            "{primary} is the primary and cannot be a synchronous standby"
        )));
    }
    if quorum.k == 0 && !quorum.set.is_empty() {
        return Err(Rejected::BadRule(
            "a synchronous quorum with k = 0 must have no members".to_owned(),
        ));
    }
    let k_min = state.settings.k_min;
    if state.settings.mode == Mode::Strict && quorum.k < k_min {
        return Err(Rejected::BelowMinimum { k: quorum.k, k_min });
    }
    Ok(())
}

/// Adds a live sync quorum without removing any.
pub(crate) fn propose(
    state: &mut ClusterState,
    at: EntryContext,
    quorum: &SyncQuorum,
) -> Result<Applied, Rejected> {
    let epoch_state = epoch_state_mut(state, quorum.epoch)?;
    require_granted(epoch_state)?;
    let holder = epoch_state.holder.clone();
    check_new_quorum(state, quorum, quorum.epoch, &holder)?;
    if u64::from(quorum.k) > quorum.set.len() as u64 {
        return Err(Rejected::BadRule(format!(
            "a synchronous quorum of {} cannot be met by {} members",
            quorum.k,
            quorum.set.len()
        )));
    }
    let open = proposals(state, quorum.epoch).len();
    if open >= MAX_PROPOSALS {
        return Err(Rejected::TooManyProposals(open));
    }
    state.last_quorum = quorum.id;
    state.live_quorums.push(quorum.clone());
    record_history(
        state,
        at,
        EventKind::RuleProposed,
        Some(&holder),
        quorum.to_string(),
    )
    .with(detail_of(quorum));
    Ok(Applied::Changed)
}

/// The ids of the epoch's open proposals: all its live quorums except the first, which came from
/// the grant or was activated.
fn proposals(state: &ClusterState, epoch: Epoch) -> Vec<SyncQuorumId> {
    let of_epoch = state
        .live_quorums
        .iter()
        .filter(|quorum| quorum.epoch == epoch);
    of_epoch.skip(1).map(|quorum| quorum.id).collect()
}

/// Activates a sync quorum and removes all older ones.
pub(crate) fn activate(
    state: &mut ClusterState,
    at: EntryContext,
    epoch: Epoch,
    quorum_id: SyncQuorumId,
    position: Lsn,
    by: &BTreeMap<MemberName, Incarnation>,
) -> Result<Applied, Rejected> {
    let epoch_state = epoch_state_mut(state, epoch)?;
    require_granted(epoch_state)?;
    let Some(fork) = epoch_state.fork else {
        return Err(Rejected::InvalidState(format!(
            "epoch {epoch} is not promoted yet"
        )));
    };
    if position < fork {
        return Err(Rejected::BadRule(format!(
            "LSN {position} precedes the timeline fork at {fork}"
        )));
    }
    let was_activated = epoch_state.is_activated;
    let holder = epoch_state.holder.clone();
    let is_target = |live: &&SyncQuorum| live.id == quorum_id && live.epoch == epoch;
    let Some(live) = state.live_quorums.iter().find(is_target).cloned() else {
        return Err(Rejected::BadRule(format!(
            "synchronous quorum {quorum_id} is not live in epoch {epoch}"
        )));
    };
    check_acknowledged(&live, by)?;
    if !was_activated {
        crate::features::upgrade::apply::check_may_serve(state)?;
    }
    crate::features::upgrade::apply::on_activation(state, at);
    if let Some(epoch_state) = &mut state.latest_epoch {
        epoch_state.is_activated = true;
    }
    restore::apply::on_activation(state);
    let before = state.live_quorums.len();
    state.live_quorums.retain(|live| live.id >= quorum_id);
    let is_changed = !was_activated || state.live_quorums.len() != before;
    let text = format!("{live}; {}", describe_tolerance(live.k, live.set.len()));
    if !was_activated {
        // For k = 0, keep the text that older versions produced from the same log entries.
        let text = match live.k {
            0 => format!("rule {quorum_id}"),
            _ => text,
        };
        record_history(state, at, EventKind::Activated, Some(&holder), text).with(detail_of(&live));
    } else if is_changed {
        record_history(state, at, EventKind::RuleActivated, Some(&holder), text)
            .with(detail_of(&live));
    }
    Ok(changed(is_changed))
}

fn detail_of(quorum: &SyncQuorum) -> Detail {
    Detail::Quorum {
        count: quorum.k,
        standbys: quorum.set.keys().cloned().collect(),
    }
}

fn check_acknowledged(
    quorum: &SyncQuorum,
    by: &BTreeMap<MemberName, Incarnation>,
) -> Result<(), Rejected> {
    let have = quorum
        .set
        .iter()
        .filter(|(name, incarnation)| by.get(*name) == Some(*incarnation))
        .count();
    if (have as u64) < u64::from(quorum.k) {
        return Err(Rejected::NotConfirmed {
            rule: quorum.id,
            needed: quorum.k,
            have: u32::try_from(have).unwrap_or(u32::MAX),
        });
    }
    Ok(())
}

/// Withdraws a proposal. The primary has already made its id unusable for the running postmaster.
pub(crate) fn withdraw(
    state: &mut ClusterState,
    at: EntryContext,
    epoch: Epoch,
    quorum_id: SyncQuorumId,
) -> Result<Applied, Rejected> {
    let epoch_state = epoch_state_mut(state, epoch)?;
    require_granted(epoch_state)?;
    let holder = epoch_state.holder.clone();
    let is_live = state.live_quorums.iter().any(|live| live.id == quorum_id);
    if !is_live && quorum_id <= state.last_quorum {
        return Ok(Applied::Unchanged);
    }
    if !proposals(state, epoch).contains(&quorum_id) {
        return Err(Rejected::NotAProposal(quorum_id));
    }
    state.live_quorums.retain(|live| live.id != quorum_id);
    record_history(
        state,
        at,
        EventKind::QuorumWithdrawn,
        Some(&holder),
        format!("rule {quorum_id}"),
    );
    Ok(Applied::Changed)
}

/// Valid only while no epoch is granted. Otherwise a standby simply follows the primary.
pub(crate) fn fast_forward(
    state: &mut ClusterState,
    at: EntryContext,
    request: &FastForward,
) -> Result<Applied, Rejected> {
    let expected = state.epoch().next();
    if request.target != expected {
        return Err(Rejected::WrongEpoch {
            given: request.target,
            due: expected,
        });
    }
    if let Some(epoch_state) = state.granted() {
        return Err(Rejected::InvalidState(format!(
            "epoch {} is still granted",
            epoch_state.epoch
        )));
    }
    let member = state
        .members
        .get(&request.member)
        .ok_or_else(|| Rejected::UnknownMember(request.member.clone()))?;
    if member.incarnation != Some(request.incarnation) {
        return Err(Rejected::WrongIncarnation {
            member: request.member.clone(),
        });
    }
    if !state.members.contains_key(&request.from) || request.from == request.member {
        return Err(Rejected::UnknownMember(request.from.clone()));
    }
    if state.fast_forward.as_ref() == Some(request) {
        return Ok(Applied::Unchanged);
    }
    state.fast_forward = Some(request.clone());
    let text = format!("from {} to {}", request.from, request.until);
    record_history(
        state,
        at,
        EventKind::FastForward,
        Some(&request.member),
        text,
    );
    Ok(Applied::Changed)
}

/// Changes only the settings. The leader then adjusts the sync quorum, one change at a time.
pub(crate) fn set_durability(
    state: &mut ClusterState,
    at: EntryContext,
    durability: &Durability,
) -> Result<Applied, Rejected> {
    let problems = durability.problems_among(&state.kinds());
    if !problems.is_empty() {
        return Err(Rejected::BadSettings(problems));
    }
    if state.settings.durability() == *durability {
        return Ok(Applied::Unchanged);
    }
    state.settings.set_durability(durability.clone());
    let text = format!(
        "mode {}, k = {}, k_min = {}",
        durability.mode.as_str(),
        durability.k,
        durability.k_min
    );
    record_history(state, at, EventKind::Settings, None, text);
    Ok(Applied::Changed)
}
