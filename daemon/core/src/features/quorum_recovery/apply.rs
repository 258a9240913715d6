//! Derives the first state of a new Raft group from the last state of one that lost its majority.
//!
//! This is not a command, because no group can commit it. Every survivor stores the result as the
//! snapshot from which the new log continues, so that log indexes in the state stay valid.

use std::collections::BTreeMap;

use super::state::QuorumRecovery;
use crate::base::lease::Preset;
use crate::base::operation::{OperationKind, UpgradePhase};
use crate::base::{
    Cause, EpochState, Generation, Incarnation, LedgerEntry, Lsn, MemberName, NodeId, Phase,
    Rejected, RequestId, SyncQuorum, SyncQuorumId, TimelineId, WalEnd,
};
use crate::cluster::context::{EntryContext, record_action};
use crate::cluster::state::ClusterState;
use crate::features::history::detail::Detail;
use crate::features::history::entry::EventKind;
use crate::features::planned_work::apply::{requests, schedule};
use crate::features::planned_work::state::request::RequestOutcome;
use crate::features::replication::cascade;
use crate::features::restore::state::RestoreStage;
use crate::features::{restore, settings};

const CAUSE: &str = "the Raft majority was lost";

/// What a recovery changes.
#[derive(Clone, Debug)]
pub struct RecoverySpec {
    /// The record to store.
    pub record: QuorumRecovery,
    /// The remaining members, with their node ids and usable data directories.
    pub survivors: BTreeMap<MemberName, (NodeId, Option<Incarnation>)>,
    /// Timeline ids up to this one are never allocated.
    pub timeline: TimelineId,
    /// The archived timelines that the ledger lacks, oldest first, each with its fork.
    pub adopted: Vec<(TimelineId, WalEnd)>,
    /// The survivor that replaces a lost standby leader.
    pub most_advanced: MemberName,
    /// The operator and the reason.
    pub by: String,
    /// The log index of the new state.
    pub index: u64,
    /// The time for the history, in Unix milliseconds.
    pub unix_ms: u64,
}

/// Returns the state without the lost members and open requests, and with no primary.
///
/// # Errors
/// The cluster is switching to or from restored data.
pub fn recover(old: &ClusterState, spec: &RecoverySpec) -> Result<ClusterState, Rejected> {
    let stage = old.restore.as_ref().map(|restore| &restore.stage);
    let upgrade = old.open_upgrade().map(|open| open.kind);
    if upgrade == Some(OperationKind::Upgrade(UpgradePhase::Switching)) {
        return Err(Rejected::Refused(
            "the majority was lost while an upgrade was replacing the data; restore a new cluster \
             from the repository instead"
                .to_owned(),
        ));
    }
    if old.awaited_copy().is_some()
        || old.is_undo_in_progress()
        || matches!(stage, Some(RestoreStage::Undoing(_)))
    {
        return Err(Rejected::Refused(
            "the majority was lost while a restore was replacing the data; restore a new cluster \
             from the repository instead"
                .to_owned(),
        ));
    }
    let at = EntryContext {
        index: spec.index,
        unix_ms: spec.unix_ms,
    };
    let mut state = old.clone();
    cancel_operations(&mut state, at, spec)?;
    remove_lost(&mut state, at, spec);
    end_epoch(&mut state, spec);
    if let Some(identity) = &mut state.identity {
        identity.generation = Generation(identity.generation.0 + 1);
    }
    let lost: Vec<&str> = spec.record.lost.iter().map(MemberName::as_str).collect();
    let (loss, detail) = if spec.record.is_lossless {
        ("none", Detail::Lossless)
    } else {
        ("unknown", Detail::Plain)
    };
    let text = format!(
        "Raft generation {} continues without {}; data loss: {loss}",
        spec.record.generation,
        lost.join(", ")
    );
    record_action(
        &mut state,
        at,
        EventKind::QuorumRecovered,
        Some(&spec.by),
        text,
    )
    .with(detail);
    state.quorum_recovery = Some(spec.record.clone());
    Ok(state)
}

/// Backup jobs and snapshots are left to the leader, which fails those of an unreachable member.
fn cancel_operations(
    state: &mut ClusterState,
    at: EntryContext,
    spec: &RecoverySpec,
) -> Result<(), Rejected> {
    let open = state.open_requests().into_iter();
    let open: Vec<RequestId> = open.map(|request| request.id.clone()).collect();
    let failed = RequestOutcome::Failed {
        why: CAUSE.to_owned(),
    };
    for id in &open {
        requests::end(state, at, id, &failed)?;
    }
    for scheduled in state.schedules.clone() {
        let members = scheduled.work.members();
        if members.iter().any(|name| spec.record.lost.contains(*name)) {
            schedule::drop(state, at, &scheduled.id, CAUSE)?;
        }
    }
    if let Some(open) = state.restore.clone()
        && matches!(open.stage, RestoreStage::Copying | RestoreStage::Copied(_))
    {
        restore::apply::fail(state, at, &open.id, CAUSE)?;
    }
    if let Some(open) = state
        .upgrades
        .latest
        .clone()
        .filter(|it| it.stage.precedes_switch())
    {
        let failure = crate::features::upgrade::commands::UpgradeCommand::Fail(CAUSE.to_owned());
        crate::features::upgrade::apply::apply(state, at, &open.id, &failure)?;
    }
    // A stopped or paused cluster would not choose a primary.
    if state.shutdown.take().is_some() {
        let text = format!("by {}", spec.by);
        record_action(state, at, EventKind::ClusterStarted, Some(&spec.by), text);
    }
    if state.pause.take().is_some() {
        record_action(state, at, EventKind::Resumed, None, spec.by.clone()).by(&spec.by);
    }
    Ok(())
}

fn remove_lost(state: &mut ClusterState, at: EntryContext, spec: &RecoverySpec) {
    let survives = |name: &MemberName| spec.survivors.contains_key(name);
    state.members.retain(|name, _| survives(name));
    for (name, (node, data)) in &spec.survivors {
        if let Some(member) = state.members.get_mut(name) {
            member.node = *node;
            member.joining = None;
            member.incarnation = data.or(member.incarnation);
        }
    }
    state.maintenance.retain(|name, _| survives(name));
    state.integrity.corrupt.retain(|name, _| survives(name));
    if let Some(leader) = &mut state.standby_leader
        && !survives(leader)
    {
        leader.clone_from(&spec.most_advanced);
    }
    let mut next = state.settings.clone();
    next.zones.retain(|name, _| survives(name));
    next.members.retain(|name, _| survives(name));
    let is_survivor = |value: &str| {
        value
            .parse::<MemberName>()
            .is_ok_and(|name| survives(&name))
    };
    for overrides in next.members.values_mut() {
        let tags = &mut overrides.tags;
        tags.retain(|key, value| key != cascade::KEY || is_survivor(value));
    }
    settings::apply::store_revision(state, at, next, &spec.by);
}

/// Appends an epoch for each adopted timeline, and then one that has ended without a promotion. The
/// next grant follows its number and its timeline.
fn end_epoch(state: &mut ClusterState, spec: &RecoverySpec) {
    let epoch = spec.record.epoch;
    let last = state.latest_epoch.as_ref();
    // The former primary stays the holder, so that `pre_promote` runs for any other member. No data
    // directory has this incarnation, so it gets none of a former primary's privileges.
    let holder = last
        .map_or(&spec.most_advanced, |last| &last.holder)
        .clone();
    let incarnation = Incarnation(0);
    let mut previous = state.epoch();
    for (timeline, fork) in &spec.adopted {
        // The real epoch and its holder are unknown. Positions depend only on the order.
        previous = previous.next();
        state.ledger.entries.push(LedgerEntry {
            epoch: previous,
            member: holder.clone(),
            incarnation,
            timeline: *timeline,
            parent: fork.timeline,
            start: fork.lsn,
            fork: Some(fork.lsn),
        });
    }
    let parent = state.ledger.highest();
    let start = last.map_or(Lsn::ZERO, |last| last.start);
    state.ledger.entries.push(LedgerEntry {
        epoch,
        member: holder.clone(),
        incarnation,
        timeline: spec.timeline,
        parent,
        start,
        fork: None,
    });
    state.latest_epoch = Some(EpochState {
        epoch,
        holder,
        incarnation,
        timeline: spec.timeline,
        start,
        phase: Phase::Released,
        fork: None,
        is_activated: false,
        reason: Cause::QuorumRecovery,
        ended_because: Some(Cause::QuorumRecovery),
    });
    // Any survivor may be the only one with an acknowledged commit. Only the seals of all of them
    // block this quorum.
    let survivors = spec.survivors.iter();
    let with_data = survivors.filter_map(|(name, (_, data))| Some((name.clone(), (*data)?)));
    state.last_quorum = SyncQuorumId(state.last_quorum.0 + 1);
    state.live_quorums = vec![SyncQuorum {
        id: state.last_quorum,
        epoch,
        k: 1,
        set: with_data.collect(),
    }];
    // The lost majority may have changed the preset.
    state.previous_lease = Some(Preset::Wan.times().lease);
    state.fast_forward = None;
    state.missing_told = None;
}
