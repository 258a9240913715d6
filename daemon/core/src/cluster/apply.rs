//! Applies commands, the only way in which the cluster state changes.
//!
//! [`apply`] uses no clock and no randomness, and a rejected command changes nothing.

use super::command::{Command, StampedCommand};
use super::conflicts::{self, Start};
use super::context::{Applied, EntryContext, changed, member_mut, record_history};
use super::state::ClusterState;
use crate::base::{Addresses, Incarnation, MemberName, Rejected, Tags};
use crate::features::backups::apply::catalog;
use crate::features::failover::apply::missing_members;
use crate::features::history::entry::EventKind;
use crate::features::membership::apply::{bootstrap, dissolve, members};
use crate::features::planned_work::apply::{maintenance, requests, schedule, shutdown};
use crate::features::planned_work::state::Pause;
use crate::features::replication::apply::{sync_bypass, sync_quorum};
use crate::features::restore::apply::origin;
use crate::features::sites::{self, standby_cluster};
use crate::features::{
    backups, drills, failover, history, restore, scrubs, security, settings, snapshots,
};

/// Applies one committed command at log index `index`.
///
/// # Errors
///
/// The command is [`Rejected`], and the state is unchanged.
pub fn apply(
    state: &mut ClusterState,
    index: u64,
    stamp: &StampedCommand,
) -> Result<Applied, Rejected> {
    let at = EntryContext {
        index,
        unix_ms: stamp.at_unix_ms,
    };
    if let Some(start) = Start::of(state, &stamp.command) {
        conflicts::check_exclusive(state, start)?;
    }
    dissolve::check_not_dissolved(state, &stamp.command)?;
    let applied = dispatch(state, at, &stamp.command)?;
    settings::apply::return_to_strict(state, at);
    settings::apply::scale_sync_standbys(state, at);
    drills::apply::attribute(state, at);
    Ok(applied)
}

fn dispatch(
    state: &mut ClusterState,
    at: EntryContext,
    command: &Command,
) -> Result<Applied, Rejected> {
    match command {
        Command::Form {
            identity,
            members,
            settings,
            requires_tls,
        } => {
            if state.identity.is_some() {
                return Err(Rejected::InvalidState(
                    "the cluster is already formed".to_owned(),
                ));
            }
            state.identity = Some(identity.clone());
            state.settings = (**settings).clone();
            state.security.tls.from_formation = *requires_tls;
            state.members = members.iter().map(bootstrap::initial_member).collect();
            record_history(
                state,
                at,
                EventKind::Formed,
                None,
                format!("cluster {}", identity.id),
            );
            Ok(Applied::Changed)
        }
        Command::Noop { .. } => Ok(Applied::Unchanged),
        Command::Describe {
            member,
            addresses,
            tags,
            incarnation,
        } => describe(state, at, member, addresses, tags, *incarnation),
        Command::Initialize { member } => bootstrap::initialize(state, at, member),
        Command::Initialized {
            member,
            system_identifier,
            timeline,
        } => bootstrap::initialized(state, at, member, *system_identifier, *timeline),
        Command::Grant(grant) => failover::apply::grant(state, at, grant),
        Command::FastForward(payload) => sync_quorum::fast_forward(state, at, payload),
        Command::Revoke { epoch, reason } => failover::apply::revoke(state, at, *epoch, reason),
        Command::Release { epoch, member, why } => {
            failover::apply::release(state, at, *epoch, member, why)
        }
        Command::Promoted {
            epoch,
            member,
            fork,
        } => failover::apply::promoted(state, at, *epoch, member, *fork),
        Command::Propose { rule } => sync_quorum::propose(state, at, rule),
        Command::Activate {
            epoch,
            rule,
            at: position,
            by,
        } => {
            let was_open = state.activated_quorum().is_some();
            let applied = sync_quorum::activate(state, at, *epoch, *rule, *position, by)?;
            if !was_open {
                state.final_wal = None;
                sites::apply::on_activation(state, at);
            }
            Ok(applied)
        }
        Command::Withdraw { epoch, rule } => sync_quorum::withdraw(state, at, *epoch, *rule),
        Command::SetDurability(payload) => sync_quorum::set_durability(state, at, payload),
        Command::ChangeSettings {
            change,
            expected,
            by,
        } => {
            sites::apply::check_settings(state, change)?;
            let source = state.settings.standby_cluster.clone();
            let applied = settings::apply::change(state, at, change, *expected, by)?;
            sites::apply::on_settings_change(state, at, source);
            Ok(applied)
        }
        Command::SetPreset { preset } => settings::apply::set_preset(state, at, *preset),
        Command::SettleLease => Ok(changed(state.previous_lease.take().is_some())),
        Command::Ask { id, kind, by } => requests::submit(state, at, id, kind, by),
        Command::Step { id, step } => requests::advance(state, id, step),
        Command::End { id, outcome } => requests::end(state, at, id, outcome),
        Command::Schedule(payload) => schedule::schedule(state, at, payload),
        Command::Unschedule { slot, by } => schedule::unschedule(state, at, slot, by),
        Command::BeginScheduled { id } => schedule::begin(state, at, id),
        Command::DropScheduled { id, why } => schedule::drop(state, at, id, why),
        Command::BeginMaintenance(spec) => maintenance::begin(state, at, spec),
        Command::EndMaintenance { member, by } => maintenance::end(state, at, member, by),
        Command::Pause { by } => {
            if state.pause.is_some() {
                return Err(Rejected::Refused("cluster is already paused".to_owned()));
            }
            state.pause = Some(Pause {
                by: by.clone(),
                at_unix_ms: at.unix_ms,
            });
            record_history(state, at, EventKind::Paused, None, by.clone()).by(by);
            Ok(Applied::Changed)
        }
        Command::Resume { by } => {
            if state.pause.take().is_none() {
                return Err(Rejected::Refused("cluster is not paused".to_owned()));
            }
            record_history(state, at, EventKind::Resumed, None, by.clone()).by(by);
            Ok(Applied::Changed)
        }
        Command::Dissolve { member, by } => dissolve::dissolve(state, at, member, by),
        Command::AddMember {
            member,
            kind,
            peer,
            by,
        } => members::add(state, at, (member, *kind, peer), by),
        Command::RemoveMember { member, force, by } => {
            members::remove(state, at, member, *force, by)
        }
        Command::ReplaceMember { member, peer, by } => {
            members::replace(state, at, member, peer, by)
        }
        Command::Replaced { member } => members::replaced(state, at, member),
        Command::BeginSnapshot { id, spec } => snapshots::apply::begin(state, at, id, spec),
        Command::DescribeSnapshot { id, member, part } => {
            snapshots::apply::describe(state, id, member, part)
        }
        Command::CompleteSnapshot { id, member, file } => {
            snapshots::apply::complete(state, at, id, member, file)
        }
        Command::FailSnapshot { id, why } => snapshots::apply::fail(state, at, id, why),
        Command::LoseSnapshot { id, why } => snapshots::apply::lose(state, at, id, why),
        Command::BeginBackup {
            what,
            due_unix_ms,
            backup_member,
            daemon_start,
        } => backups::apply::begin(
            state,
            at,
            (*what, *due_unix_ms),
            backup_member,
            daemon_start,
        ),
        Command::EndBackup {
            run,
            member,
            outcome,
        } => backups::apply::end(state, at, *run, member, outcome),
        Command::ReportBackups { stored, gone } => Ok(catalog::update(state, stored, gone)),
        Command::ReportBypass(report) => sync_bypass::record(state, at, report),
        Command::ReportMissing(report, at_risk) => {
            missing_members::record(state, at, report, at_risk)
        }
        Command::SetStandbyLeader { member, why } => {
            standby_cluster::set_leader(state, at, member, why)
        }
        Command::SetFirstTimeline { timeline } => {
            standby_cluster::reset_ledger(state, at, *timeline)
        }
        Command::Restored {
            member,
            origin,
            settings,
        } => origin::from_snapshot(state, at, member, origin, settings),
        Command::RestoredBackup {
            member,
            origin,
            settings,
        } => origin::from_backup(state, at, member, origin, settings),
        Command::BeginRestore { id, spec } => {
            standby_cluster::check_no_demotion(state)?;
            restore::apply::begin(state, at, id, spec)
        }
        Command::RestoreCopied { id, member, copy } => {
            restore::apply::copied(state, at, id, member, copy)
        }
        Command::FailRestore { id, why } => restore::apply::fail(state, at, id, why),
        Command::BeginGeneration { restore } => {
            restore::apply::switch_generation(state, at, restore)
        }
        Command::ConfirmRestore { id, by } => restore::apply::confirm(state, at, id, by),
        Command::UndoRestore { id, by } => restore::apply::undo(state, at, id, by),
        Command::RecordUnloggedReset { epoch, member } => {
            failover::apply::record_unlogged_reset(state, at, *epoch, member)
        }
        Command::RecordPresence(command) => history::apply::apply(state, at, command),
        Command::RecordOutage { epoch, outage_ms } => {
            Ok(failover::apply::record_outage(state, *epoch, *outage_ms))
        }
        Command::RequestScrub { by } => scrubs::apply::request_scrub(state, at, by),
        Command::RecordCorruption { member, detail } => {
            scrubs::apply::record(state, at, member, detail)
        }
        Command::ClearCorruption { member } => Ok(scrubs::apply::clear(state, at, member)),
        Command::Drill(command) => drills::apply::apply(state, at, command),
        Command::Security(command) => security::apply::apply(state, at, command),
        Command::Shutdown(command) => shutdown::apply(state, at, command),
        Command::Site(command) => sites::apply::apply(state, at, command),
        Command::Upgrade(id, command) => {
            crate::features::upgrade::apply::apply(state, at, id, command)
        }
    }
}

fn describe(
    state: &mut ClusterState,
    at: EntryContext,
    name: &MemberName,
    addresses: &Addresses,
    tags: &Tags,
    incarnation: Option<Incarnation>,
) -> Result<Applied, Rejected> {
    let member = member_mut(state, name)?;
    let before = member.clone();
    member.addresses = addresses.clone();
    member.tags = tags.clone();
    member.incarnation = incarnation;
    let is_changed = *member != before;
    // The first description may only spell the configured address differently.
    let (old, new) = (&before.addresses.peer, &addresses.peer);
    let has_moved = old != new && !before.addresses.http.is_empty();
    // Earlier feature versions store no entry, and every member must store the same.
    if has_moved && state.has_typed_events() {
        let text = format!("has the new address {new}; it was {old}");
        record_history(state, at, EventKind::MemberMoved, Some(name), text);
    }
    Ok(changed(is_changed))
}
