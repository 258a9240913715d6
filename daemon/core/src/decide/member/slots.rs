//! Replication slot management: member slots, permanent slots, and which slot to drop when the WAL
//! volume is nearly full.
//!
//! Every member evaluates this for its own server, so that the slots exist after a failover.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::model::replication::slots::{
    MEMBER_SLOT_PREFIX, ObservedSlot, PermanentSlot, SlotRecord, SlotReport,
};
use crate::model::settings::Role;
use crate::model::{ClusterState, Lsn, MemberName};

use super::slot_origin::{is_inherited, possible_creators};
pub use super::slot_plan::{SlotPlan, SlotStep, SlotsView};
use super::{slot_copies, slot_sync};

/// The remedy for a logical slot whose consumer has missed changes.
const RESYNCHRONIZE: &str =
    "its consumer must resynchronize: remove the slot from the settings and add it again";

/// The members that this server keeps a slot for: all other database members, except those
/// unreachable for longer than `member_slots_ttl` that are neither synchronous nor in maintenance.
pub fn members_with_slots<'a>(
    me: &MemberName,
    state: &'a ClusterState,
    silent: &BTreeMap<MemberName, Duration>,
) -> Vec<&'a MemberName> {
    let ttl = Duration::from_millis(state.settings.member_slots_ttl_ms);
    let has_vanished = |name: &MemberName| {
        !ttl.is_zero()
            && silent.get(name).is_some_and(|silent| *silent >= ttl)
            && !state.maintenance.contains_key(name)
            && !is_in_live_quorum(state, name)
    };
    let others = state.databases().map(|(name, _)| name);
    others
        .filter(|name| *name != me && !has_vanished(name))
        .collect()
}

/// Whether a live sync quorum lists the member.
fn is_in_live_quorum(state: &ClusterState, name: &MemberName) -> bool {
    state
        .live_quorums
        .iter()
        .any(|rule| rule.set.contains_key(name))
}

/// Plans the changes to this server's permanent slots.
pub fn permanent_slots(view: &SlotsView) -> SlotPlan {
    let mut plan = SlotPlan {
        convert_at_start: slot_sync::convertible(view),
        ..SlotPlan::default()
    };
    for (name, wanted) in &view.state.settings.slots {
        let found = view.here(name);
        let mut known = update_known(
            view,
            name,
            found.is_some_and(|existing| existing.matches_definition(wanted)),
        );
        let is_logical = *wanted != PermanentSlot::Physical;
        let is_passive = view.state.settings.standby_cluster.is_some();
        let is_ours =
            !view.has_native_sync && is_logical && view.cannot_decode.is_none() && !is_passive;
        known.was_made |=
            is_logical && view.role == Role::Primary && is_inherited(view.state, name);
        let (step, trouble) = match view.role {
            Role::Primary => on_primary(view, (name, wanted), found, known),
            Role::Standby if is_logical && is_passive => on_passive_site(view, found, &mut plan),
            Role::Standby if is_ours => {
                let slot = (name, wanted);
                let trouble = slot_copies::on_standby(view, slot, found, &mut known, &mut plan);
                (None, trouble)
            }
            Role::Standby if is_logical => slot_sync::on_standby(view, name),
            Role::Standby => physical_on_standby(view, name),
        };
        plan.steps.extend(step);
        plan.known.insert(name.clone(), known);
        let is_unknown = is_logical && !known.was_made && found.is_none();
        plan.reports.push(SlotReport {
            is_permanent: true,
            needs_restart: is_ours
                && view.role == Role::Standby
                && found.is_none()
                && !view.lacks_wal_for(name),
            not_created_before: (is_unknown && view.role == Role::Standby)
                .then(|| view.state.epoch()),
            trouble,
            ..slot_report(name, found)
        });
    }
    let is_wanted = |name: &String| view.state.settings.slots.contains_key(name);
    for found in view
        .found
        .iter()
        .filter(|existing| !is_wanted(&existing.name))
    {
        let mut report = slot_report(&found.name, Some(found));
        if let Some(known) = view.known.get(&found.name) {
            let is_over = is_removed(view, known);
            let is_copy = found.is_copy && view.role == Role::Standby;
            if is_over && !found.is_active && !is_copy {
                plan.steps.push(SlotStep::Drop(found.name.clone()));
            } else if is_over && found.is_active {
                let text = "is no longer in the settings and will be dropped once it is inactive";
                report.trouble = Some(text.to_owned());
            }
            plan.known.insert(found.name.clone(), *known);
        } else if slot_sync::is_left_over(view, found)
            || view.role == Role::Standby && found.is_copy
            || view
                .on_primary(&found.name)
                .is_some_and(|slot| slot.has_failover)
        {
            let (step, trouble) = slot_sync::on_standby(view, &found.name);
            plan.steps.extend(step);
            report.trouble = trouble;
        }
        plan.reports.push(report);
    }
    for slot in view.primary {
        if slot.has_failover && !is_wanted(&slot.name) && view.here(&slot.name).is_none() {
            plan.reports.push(SlotReport {
                has_failover: true,
                trouble: slot_sync::on_standby(view, &slot.name).1,
                ..slot_report(&slot.name, None)
            });
        }
    }
    for (name, known) in view.known {
        if !is_removed(view, known) {
            plan.known.entry(name.clone()).or_insert(*known);
        }
    }
    plan
}

/// Whether the settings are newer than those that defined the slot. A stale cluster state may
/// simply not contain it yet.
fn is_removed(view: &SlotsView, known: &SlotRecord) -> bool {
    view.state.settings_revision() > known.revision
}

/// Updates the remembered state of a configured slot.
fn update_known(view: &SlotsView, name: &str, is_here: bool) -> SlotRecord {
    let mut known = view.known.get(name).copied().unwrap_or_default();
    let revisions = view.state.settings_log.iter();
    let was_taken_out = revisions
        .filter(|logged| logged.revision > known.revision)
        .any(|logged| !logged.settings.slots.contains_key(name));
    if was_taken_out {
        known.was_made = false;
    }
    known.revision = known.revision.max(view.state.settings_revision());
    known.was_made |= match view.role {
        Role::Primary => is_here,
        Role::Standby => is_on_primary(view, name),
    };
    known
}

fn is_on_primary(view: &SlotsView, name: &str) -> bool {
    position(view, name).is_some()
}

/// The `restart_lsn` of the primary's slot.
fn position(view: &SlotsView, name: &str) -> Option<Lsn> {
    view.on_primary(name)?.restart
}

type SlotDecision = (Option<SlotStep>, Option<String>);

fn on_primary(
    view: &SlotsView,
    (name, wanted): (&String, &PermanentSlot),
    found: Option<&ObservedSlot>,
    known: SlotRecord,
) -> SlotDecision {
    let create = || Some(SlotStep::Create(name.clone(), wanted.clone()));
    let is_logical = matches!(wanted, PermanentSlot::Logical { .. });
    let trouble = match found {
        None if !is_logical => return (create(), None),
        None if known.was_made => format!("no longer exists, and {RESYNCHRONIZE}"),
        None => match (&view.cannot_decode, possible_creators(view, name).first()) {
            (Some(cause), _) => cause.clone(),
            (None, Some(member)) => format!(
                "may have been created while {member} was the primary; unless {member} rejoins \
                 without a record of it, {RESYNCHRONIZE}"
            ),
            (None, None) => return (create(), None),
        },
        Some(found) if !found.matches_definition(wanted) => describe_mismatch(found),
        Some(found) if found.is_lost && is_logical => {
            format!("has been invalidated because required WAL was removed, and {RESYNCHRONIZE}")
        }
        Some(found) if found.is_lost => return recreate(found),
        Some(found) if is_logical && view.has_native_sync && !found.has_failover => {
            "was created without the `failover` option and would be lost in a failover".to_owned()
        }
        Some(_) => return (None, None),
    };
    (None, Some(trouble))
}

/// Drops a logical slot from the time when this site was active, once the site follows the other's
/// history. The other site has not retained the catalog rows that the slot needs, so its consumer
/// could silently miss changes. Only a copy that PostgreSQL synchronizes stays valid.
fn on_passive_site(
    view: &SlotsView,
    found: Option<&ObservedSlot>,
    plan: &mut SlotPlan,
) -> SlotDecision {
    let has_followed = view.state.ledger.entries.is_empty();
    let Some(stale) = found.filter(|slot| has_followed && slot.logical.is_some() && !slot.is_copy)
    else {
        return (None, None);
    };
    plan.unfinished.push(stale.name.clone());
    let step = (!stale.is_active).then(|| SlotStep::Drop(stale.name.clone()));
    (step, None)
}

fn physical_on_standby(view: &SlotsView, name: &str) -> SlotDecision {
    match view.here(name) {
        None => {
            let create = SlotStep::Create(name.to_owned(), PermanentSlot::Physical);
            (Some(create), None)
        }
        Some(found) if found.logical.is_some() => (None, Some(describe_mismatch(found))),
        Some(found) if found.is_lost => recreate(found),
        Some(found) => {
            let ahead =
                position(view, name).filter(|restart_lsn| Some(*restart_lsn) > found.restart);
            let idle = ahead.filter(|_| !found.is_active);
            (idle.map(|to| SlotStep::Advance(name.to_owned(), to)), None)
        }
    }
}

fn describe_mismatch(found: &ObservedSlot) -> String {
    match &found.logical {
        None => "exists here as a physical slot".to_owned(),
        Some((database, plugin)) => {
            format!("exists here as a logical slot for database {database} with plugin {plugin}")
        }
    }
}

/// Drops an invalidated physical slot so that it is recreated. This is safe because its client gets
/// an error for missing WAL.
fn recreate(found: &ObservedSlot) -> SlotDecision {
    let step = (!found.is_active).then(|| SlotStep::Drop(found.name.clone()));
    (
        step,
        Some("has been invalidated: required WAL was removed".to_owned()),
    )
}

fn slot_report(name: &str, found: Option<&ObservedSlot>) -> SlotReport {
    SlotReport {
        name: name.to_owned(),
        is_active: found.is_some_and(|slot| slot.is_active),
        restart: found.and_then(|slot| slot.restart),
        kept_bytes: found.map_or(0, |slot| slot.kept_bytes),
        confirmed: found.and_then(|slot| slot.confirmed),
        catalog_xmin: found.and_then(|slot| slot.catalog_xmin),
        state: found.and_then(|slot| slot.state.clone()),
        has_failover: found.is_some_and(|slot| slot.has_failover),
        needs_no_snapshot: found.is_some_and(|slot| {
            slot.state.is_some() && slot.logical.is_some() && !slot.has_snapshot
        }),
        ..SlotReport::default()
    }
}

/// Space on the WAL volume, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WalVolumeSpace {
    /// Space available to PostgreSQL.
    pub free: u64,
    /// The size of the volume.
    pub total: u64,
}

/// The upper limit, in bytes, of the free space to maintain: about what a busy server writes while
/// a slot is dropped and a checkpoint removes its WAL.
const MAX_RESERVED_BYTES: u64 = 1 << 30;

/// The next slot to drop while the WAL volume is nearly full, since a full volume stops the server.
///
/// Only inactive slots qualify: first those of asynchronous members, which are cloned when they
/// return, then permanent physical slots. Within each class, the slot that retains the most WAL
/// goes first. Logical slots are never dropped, because their consumers would not notice, and
/// neither are unmanaged slots; `max_slot_wal_keep_size` limits those.
pub fn slot_to_drop<'a>(
    state: &ClusterState,
    found: &'a [ObservedSlot],
    space: WalVolumeSpace,
) -> Option<&'a ObservedSlot> {
    let reserve = (space.total / 20).min(MAX_RESERVED_BYTES);
    if space.free >= reserve {
        return None;
    }
    let counted_on: Vec<String> = state
        .databases()
        .filter(|(name, _)| is_in_live_quorum(state, name))
        .map(|(name, _)| name.slot_name())
        .collect();
    let drop_order = |slot: &&ObservedSlot| {
        if slot.name.starts_with(MEMBER_SLOT_PREFIX) {
            (!counted_on.contains(&slot.name)).then_some(0)
        } else {
            let is_permanent = state.settings.slots.contains_key(&slot.name);
            (is_permanent && slot.logical.is_none()).then_some(1)
        }
    };
    let idle = found.iter().filter(|slot| !slot.is_active);
    idle.filter(|slot| slot.kept_bytes >= reserve / 2)
        .filter_map(|slot| Some((drop_order(&slot)?, slot)))
        .min_by_key(|(drop_order, slot)| (*drop_order, std::cmp::Reverse(slot.kept_bytes)))
        .map(|(_, slot)| slot)
}
