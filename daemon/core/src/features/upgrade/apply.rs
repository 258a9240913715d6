//! Commands for a major upgrade.
//!
//! Epochs and timeline ids keep increasing across an upgrade. The new database starts on the first
//! timeline, and the lineage tells its WAL from that of the old one, as after a restore.

use std::collections::BTreeMap;

use super::commands::UpgradeCommand;
use super::state::{ChangeKind, PreUndoState, PreUpgradeState, Upgrade, UpgradeSpec, UpgradeStage};
use crate::base::ids::Predecessor;
use crate::base::lineage::{GenerationLineage, LineageRoot};
use crate::base::{
    Incarnation, MemberName, Rejected, RequestId, SyncQuorum, SyncQuorumId, TimelineId,
};
use crate::cluster::context::{Applied, EntryContext, record_action, require_database};
use crate::cluster::state::ClusterState;
use crate::features::history::detail::Detail;
use crate::features::history::entry::EventKind;
use crate::features::restore::apply::begin_generation;

/// Each undo and redo nests the lineage, and a snapshot of the state has a limited depth.
const MAX_UNDOS: usize = 8;

pub(crate) fn apply(
    state: &mut ClusterState,
    at: EntryContext,
    id: &RequestId,
    command: &UpgradeCommand,
) -> Result<Applied, Rejected> {
    let mut upgrade = match (state.upgrades.latest.clone(), command) {
        (Some(upgrade), _) if upgrade.id == *id => upgrade,
        (_, UpgradeCommand::Begin(spec)) => return begin(state, at, id, spec),
        _ => return refuse(format!("{id} is not the current upgrade")),
    };
    let before = upgrade.clone();
    upgrade.stage = advance(state, at, &mut upgrade, command)?;
    if upgrade == before {
        return Ok(Applied::Unchanged);
    }
    if upgrade.stage != before.stage {
        upgrade.stage_index = at.index;
        // Checks change nothing, so they leave no history.
        if before.stage != UpgradeStage::Checking || upgrade.stage == UpgradeStage::Stopping {
            record_stage(state, at, &upgrade, command);
        }
    }
    state.upgrades.latest = Some(upgrade);
    Ok(Applied::Changed)
}

fn refuse<T>(why: impl Into<String>) -> Result<T, Rejected> {
    Err(Rejected::Refused(why.into()))
}

fn begin(
    state: &mut ClusterState,
    at: EntryContext,
    id: &RequestId,
    spec: &UpgradeSpec,
) -> Result<Applied, Rejected> {
    check_quiet(state, spec)?;
    for name in spec.relinked.iter().chain([&spec.keeper]) {
        require_database(state, name)?;
    }
    if spec.to <= spec.from || spec.relinked.contains(&spec.keeper) {
        return refuse("the plan of the upgrade is invalid");
    }
    state.upgrades.latest = Some(Upgrade::new(id.clone(), spec.clone(), at.unix_ms, at.index));
    Ok(Applied::Changed)
}

/// Checks that the source is the primary, and that nothing else is about to stop it.
fn check_quiet(state: &ClusterState, spec: &UpgradeSpec) -> Result<(), Rejected> {
    let primary = state.granted().filter(|it| it.is_activated);
    if primary.is_none_or(|it| it.epoch != spec.epoch || it.holder != spec.source) {
        return refuse(format!("{} is no longer the primary", spec.source));
    }
    if state.settings.standby_cluster.is_some() {
        return refuse("another operation is changing the primary");
    }
    Ok(())
}

/// Adds the result of `command` to `upgrade`, and returns the next stage. A command whose effect
/// has already occurred is accepted, because its sender may have missed the reply.
fn advance(
    state: &mut ClusterState,
    at: EntryContext,
    upgrade: &mut Upgrade,
    command: &UpgradeCommand,
) -> Result<UpgradeStage, Rejected> {
    use UpgradeCommand::*;
    use UpgradeStage::*;
    let (stage, has_primary) = (upgrade.stage, state.granted().is_some());
    Ok(match (command, stage) {
        (Begin(_), _) => stage,
        (Checked(member, findings), Checking) => {
            upgrade.findings.insert(member.clone(), findings.clone());
            stage
        }
        (Proceed, Checking) => {
            check_quiet(state, &upgrade.spec)?;
            if let Some(member) = state.unchecked_members(upgrade).first() {
                return refuse(format!("the check of {member} has not passed"));
            }
            Stopping
        }
        (Proceed, _) if !stage.is_final() => stage,
        (Stopped(holders), Stopping) if !has_primary => {
            let spec = &upgrade.spec;
            if !holders.contains_key(&spec.source) || !holders.contains_key(&spec.keeper) {
                return refuse("the source and the keeper must have the shutdown checkpoint");
            }
            upgrade.holders = holders.clone();
            Converting
        }
        (Staged(member, incarnation, converted), Converting | Relinking) => {
            let is_expected = match upgrade.converted {
                None => *member == upgrade.spec.source,
                Some(known) => known == *converted && upgrade.holders.contains_key(member),
            };
            if !is_expected {
                return refuse(format!("the upgrade expects no such data from {member}"));
            }
            upgrade.converted = Some(*converted);
            upgrade.copies.insert(member.clone(), *incarnation);
            Relinking
        }
        (Declined(member, why), Converting | Relinking) => {
            upgrade.declined.insert(member.clone(), why.clone());
            stage
        }
        (Switch, Relinking) if !has_primary => {
            switch(state, at, upgrade)?;
            Starting
        }
        (Fail(cause), _) if stage.precedes_switch() => {
            upgrade.cause = Some(cause.clone());
            Failed
        }
        (Undo { cause, .. }, _) if stage.precedes_switch() => {
            upgrade.cause = Some(cause.clone());
            Cancelled
        }
        (
            Undo {
                discards_commits: false,
                ..
            },
            Unconfirmed,
        ) => {
            return refuse(
                "the new version has admitted clients, so an undo discards their commits",
            );
        }
        (Undo { .. }, Starting | Unconfirmed) if earlier_undos(state) >= MAX_UNDOS => {
            return refuse(format!(
                "an upgrade can be undone at most {MAX_UNDOS} times"
            ));
        }
        (
            Redo {
                discards_commits: false,
                ..
            },
            Undone,
        ) => {
            return refuse(
                "the old version has admitted clients, so a redo discards their commits",
            );
        }
        (Redo { cause, .. }, Reverting | Undone) if !has_primary => {
            upgrade.cause = Some(cause.clone());
            redo(state, at, upgrade)?
        }
        (Redo { .. }, Starting | Unconfirmed) if upgrade.was_redone() => stage,
        (Undo { cause, .. }, Starting | Unconfirmed) => {
            upgrade.cause = Some(cause.clone());
            Undoing
        }
        (Undo { .. }, Confirmed) => {
            return refuse(
                "cannot undo the upgrade: it was confirmed, and the old data was discarded",
            );
        }
        (Undo { .. }, _) | (Fail(_), Failed | Cancelled) | (Confirm { .. }, Confirmed) => stage,
        (SwitchBack, Undoing) if !has_primary => {
            switch_back(state, at, upgrade)?;
            Reverting
        }
        // A site that was replaced admits no clients, which would otherwise end the undo.
        (SwitchBack, Reverting) if state.settings.standby_cluster.is_some() => Undone,
        (Analyzed, Unconfirmed | Confirmed) => {
            upgrade.is_analyzed = true;
            stage
        }
        (Confirm { .. }, Unconfirmed) if state.activated_quorum().is_some() => {
            if let Some(old) = state.upgrades.predecessors.last() {
                let old = old.system_identifier;
                state.record_database_change(ChangeKind::Confirmation, old, at.unix_ms);
            }
            Confirmed
        }
        (Confirm { .. }, Unconfirmed) => {
            return refuse("cannot confirm the upgrade: the cluster has no primary");
        }
        _ => {
            let stage = <&str>::from(stage);
            return Err(Rejected::InvalidState(format!(
                "this step is not possible while the upgrade is in the stage \"{stage}\""
            )));
        }
    })
}

fn switch(
    state: &mut ClusterState,
    at: EntryContext,
    upgrade: &mut Upgrade,
) -> Result<(), Rejected> {
    let Some((converted, old)) = upgrade.converted.zip(state.system_identifier) else {
        return refuse("the database has not been converted");
    };
    upgrade.before = Some(PreUpgradeState {
        base: std::mem::replace(&mut state.ledger.base, TimelineId::FIRST),
        lineage: state.lineage.take().map(Box::new),
        epoch: None,
    });
    state.upgrades.predecessors.push(Predecessor {
        system_identifier: old,
        major: upgrade.spec.from,
        until_unix_ms: at.unix_ms,
    });
    let root = LineageRoot::Place {
        timeline: TimelineId::FIRST,
        end: converted.end,
    };
    let database = (converted.system_identifier, upgrade.spec.to);
    replace_database(state, database, root, &upgrade.copies);
    state.record_database_change(ChangeKind::Upgrade, old, at.unix_ms);
    Ok(())
}

fn switch_back(
    state: &mut ClusterState,
    at: EntryContext,
    upgrade: &mut Upgrade,
) -> Result<(), Rejected> {
    let Some((before, old)) = upgrade
        .before
        .clone()
        .zip(state.upgrades.predecessors.pop())
    else {
        return refuse("the upgrade has not switched");
    };
    upgrade.before_undo = upgrade.spec.can_redo.then(|| {
        Box::new(PreUndoState {
            epoch: state.epoch(),
            lineage: state.lineage.clone().map(Box::new),
            live_quorums: state.live_quorums.clone(),
            predecessor: old,
        })
    });
    state.ledger.base = before.base;
    let root = LineageRoot::Undone {
        epoch: before.epoch.unwrap_or(upgrade.spec.epoch),
        lineage: before.lineage,
    };
    let database = (old.system_identifier, old.major);
    let undone = state.system_identifier.unwrap_or_default();
    replace_database(state, database, root, &upgrade.holders);
    state.record_database_change(ChangeKind::Undo, undone, at.unix_ms);
    Ok(())
}

fn earlier_undos(state: &ClusterState) -> usize {
    let undos = state
        .database_switches()
        .filter(|it| it.kind == ChangeKind::Undo);
    undos
        .filter(|it| Some(it.from) == state.system_identifier)
        .count()
}

/// Reverses [`switch_back`]. The quorums of the new database become live again, so its next primary
/// has every acknowledged commit, as after a failover.
fn redo(
    state: &mut ClusterState,
    at: EntryContext,
    upgrade: &mut Upgrade,
) -> Result<UpgradeStage, Rejected> {
    let Some((saved, converted)) = state.redo_target().cloned().zip(upgrade.converted) else {
        return refuse("the cluster can no longer return to the new version");
    };
    let after = state.epoch();
    upgrade.before_undo = None;
    upgrade.before = Some(PreUpgradeState {
        base: std::mem::replace(&mut state.ledger.base, TimelineId::FIRST),
        lineage: state.lineage.take().map(Box::new),
        epoch: Some(after),
    });
    state.upgrades.predecessors.push(saved.predecessor);
    state.upgrades.major = Some(upgrade.spec.to);
    state.system_identifier = Some(converted.system_identifier);
    state.live_quorums = saved.live_quorums;
    let root = LineageRoot::Undone {
        epoch: saved.epoch,
        lineage: saved.lineage,
    };
    begin_generation(
        state,
        GenerationLineage {
            after,
            root,
            copy: None,
        },
    );
    let old = saved.predecessor.system_identifier;
    state.record_database_change(ChangeKind::Upgrade, old, at.unix_ms);
    // The quorum of the first switch is live until a primary admits clients.
    let has_served = state
        .live_quorums
        .iter()
        .all(|it| it.epoch > upgrade.spec.epoch);
    Ok(if has_served {
        UpgradeStage::Unconfirmed
    } else {
        UpgradeStage::Starting
    })
}

/// Starts a generation whose first primary needs the seal of one of `copies`, each of which has
/// every commit.
fn replace_database(
    state: &mut ClusterState,
    (system_identifier, major): (u64, u32),
    root: LineageRoot,
    copies: &BTreeMap<MemberName, Incarnation>,
) {
    let after = state.epoch();
    state.system_identifier = Some(system_identifier);
    state.upgrades.major = Some(major);
    state.last_quorum = SyncQuorumId(state.last_quorum.0 + 1);
    state.live_quorums = vec![SyncQuorum {
        id: state.last_quorum,
        epoch: after,
        k: u32::try_from(copies.len()).unwrap_or(u32::MAX),
        set: copies.clone(),
    }];
    let copy = None;
    begin_generation(state, GenerationLineage { after, root, copy });
}

fn record_stage(
    state: &mut ClusterState,
    at: EntryContext,
    upgrade: &Upgrade,
    command: &UpgradeCommand,
) {
    let by = match command {
        UpgradeCommand::Proceed => Some(upgrade.spec.by.as_str()),
        UpgradeCommand::Confirm { by } => Some(by.as_str()),
        _ => None,
    };
    let kind = match upgrade.stage {
        UpgradeStage::Failed | UpgradeStage::Cancelled => EventKind::UpgradeFailed,
        UpgradeStage::Confirmed => EventKind::UpgradeConfirmed,
        UpgradeStage::Undoing if state.activated_quorum().is_some() => EventKind::UpgradeUndo,
        _ => EventKind::Upgrade,
    };
    let (spec, stage) = (&upgrade.spec, <&str>::from(upgrade.stage));
    let cause = upgrade.cause.iter().map(|cause| format!(" ({cause})"));
    let cause: String = cause.collect();
    let text = format!("PostgreSQL {} to {}: {stage}{cause}", spec.from, spec.to);
    record_action(state, at, kind, by, text).with(Detail::Stage(upgrade.stage));
}

/// Rejects a grant or a first activation while an upgrade needs the database stopped.
pub(crate) fn check_may_serve(state: &ClusterState) -> Result<(), Rejected> {
    if state
        .upgrade_stage()
        .is_some_and(UpgradeStage::holds_grants)
    {
        return refuse("an upgrade is in progress (see `clusterctl upgrade status`)");
    }
    Ok(())
}

/// Called when a primary admits clients.
pub(crate) fn on_activation(state: &mut ClusterState, at: EntryContext) {
    let Some(upgrade) = &mut state.upgrades.latest else {
        return;
    };
    upgrade.stage = match upgrade.stage {
        UpgradeStage::Starting => UpgradeStage::Unconfirmed,
        UpgradeStage::Reverting => UpgradeStage::Undone,
        _ => return,
    };
    upgrade.stage_index = at.index;
}
