//! Replication slot management: member slots, declared slots, and the slots that consumers create.
//!
//! Every member evaluates this for its own server, so that the slots exist after a failover.

pub mod checks;
mod copies;
pub mod handover;
mod origin;
mod physical;
mod plan;
pub mod space;
mod sync;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use self::origin::{is_inherited, possible_creators};
use self::plan::is_in_live_quorum;
use super::state::{ObservedSlot, PermanentSlot, SlotRecord};
use crate::base::MemberName;
use crate::base::slot::SlotReport;
use crate::cluster::state::ClusterState;
use crate::features::settings::role::Role;

pub use self::plan::{SlotPlan, SlotStep, SlotsView, slot_report};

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

/// Plans the changes to this server's slots, other than those of members.
pub fn permanent_slots(view: &SlotsView) -> SlotPlan {
    let mut plan = SlotPlan {
        convert_at_start: sync::convertible(view),
        ..SlotPlan::default()
    };
    let declared = &view.state.settings.slots;
    for (name, wanted) in declared {
        let report = plan_declared(view, name, wanted, &mut plan);
        plan.reports.push(report);
    }
    let here = view.found.iter().map(|slot| &slot.name);
    let originals = view.primary.iter();
    let names: BTreeSet<&String> = here
        .chain(originals.map(|slot| &slot.name))
        .chain(view.known.keys())
        .collect();
    for name in names.into_iter().filter(|it| !declared.contains_key(*it)) {
        let report = match view.known.get(name).filter(|known| !known.is_undeclared) {
            Some(known) => plan_removed(view, name, known, &mut plan),
            None => plan_undeclared(view, name, &mut plan),
        };
        plan.reports.extend(report);
    }
    let mut protected = sync::enable_failover(view);
    protected.retain(|it| plan.steps.iter().all(|step| step.slot() != it.slot()));
    plan.steps.extend(protected);
    if view.role == Role::Primary {
        // A former primary must recognize that its own slot is complete.
        for slot in plan.reports.iter().filter(|slot| slot.needs_no_snapshot) {
            if let Some(known) = plan.known.get_mut(&slot.name) {
                known.created_at = slot.restart;
            }
        }
    }
    plan
}

/// Whether this is a standby cluster that does not know its source's slots.
fn is_passive(view: &SlotsView) -> bool {
    view.state.settings.standby_cluster.is_some() && view.primary.is_empty()
}

fn plan_declared(
    view: &SlotsView,
    name: &String,
    wanted: &PermanentSlot,
    plan: &mut SlotPlan,
) -> SlotReport {
    let found = view.here(name);
    let is_here = found.is_some_and(|existing| existing.matches_definition(wanted));
    let mut known = update_known(view, name, is_here);
    let is_logical = *wanted != PermanentSlot::Physical;
    known.was_made |= is_logical && view.role == Role::Primary && is_inherited(view.state, name);
    let mut report = slot_report(name, found);
    let (step, trouble) = match view.role {
        Role::Primary => on_primary(view, (name, wanted), found, known),
        Role::Standby if !is_logical => physical_on_standby(view, name),
        Role::Standby if is_passive(view) => (on_passive_site(view, found, plan), None),
        Role::Standby => {
            report = copies::on_standby(view, name, &mut known, plan);
            (None, report.trouble.take())
        }
    };
    plan.steps.extend(step);
    plan.known.insert(name.clone(), known);
    let is_unknown = is_logical && !known.was_made && found.is_none();
    SlotReport {
        is_permanent: true,
        not_created_before: (is_unknown && view.role == Role::Standby).then(|| view.state.epoch()),
        trouble,
        ..report
    }
}

/// Drops a slot that has been removed from the settings.
fn plan_removed(
    view: &SlotsView,
    name: &str,
    known: &SlotRecord,
    plan: &mut SlotPlan,
) -> Option<SlotReport> {
    let (found, is_over) = (view.here(name), is_removed(view, known));
    if found.is_some() || !is_over {
        plan.known.insert(name.to_owned(), *known);
    }
    let found = found?;
    let mut report = slot_report(name, Some(found));
    let is_copy = found.is_copy && view.role == Role::Standby;
    if is_over && !found.is_active && !is_copy {
        plan.steps.push(SlotStep::Drop(name.to_owned()));
    } else if is_over && found.is_active {
        let text = "is no longer in the settings and will be dropped once it is inactive";
        report.trouble = Some(text.to_owned());
    }
    Some(report)
}

fn plan_undeclared(view: &SlotsView, name: &str, plan: &mut SlotPlan) -> Option<SlotReport> {
    if physical::follow(view, name, plan) {
        return view.here(name).map(|found| slot_report(name, Some(found)));
    }
    if view.role == Role::Standby && !is_passive(view) {
        return copies::undeclared(view, name, plan);
    }
    let found = view.here(name)?;
    let mut report = slot_report(name, Some(found));
    let known = view.known.get(name).copied();
    if found.logical.is_none() || view.role == Role::Standby && known.is_none() {
        return Some(report);
    }
    let known = SlotRecord {
        is_undeclared: true,
        ..known.unwrap_or_default()
    };
    plan.known.insert(name.to_owned(), known);
    match view.role {
        Role::Primary if found.is_lost => {
            let text = "has been invalidated, and its consumer has missed changes";
            report.trouble = Some(text.to_owned());
        }
        Role::Primary => {}
        Role::Standby => {
            let step = on_passive_site(view, Some(found), plan);
            plan.steps.extend(step);
        }
    }
    Some(report)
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
    known.is_undeclared = false;
    known.revision = known.revision.max(view.state.settings_revision());
    known.was_made |= match view.role {
        Role::Primary => is_here,
        Role::Standby => is_on_primary(view, name),
    };
    known
}

fn is_on_primary(view: &SlotsView, name: &str) -> bool {
    view.on_primary(name).is_some_and(|it| it.restart.is_some())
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
        Some(found) => return (physical::advance(view, found), None),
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
) -> Option<SlotStep> {
    let has_followed = view.state.ledger.entries.is_empty();
    let stale = found.filter(|slot| has_followed && slot.logical.is_some() && !slot.is_copy)?;
    plan.unfinished.push(stale.name.clone());
    (!stale.is_active).then(|| SlotStep::Drop(stale.name.clone()))
}

fn physical_on_standby(view: &SlotsView, name: &str) -> SlotDecision {
    match view.here(name) {
        None => {
            let create = SlotStep::Create(name.to_owned(), PermanentSlot::Physical);
            (Some(create), None)
        }
        Some(found) if found.logical.is_some() => (None, Some(describe_mismatch(found))),
        Some(found) if found.is_lost => recreate(found),
        Some(found) => (physical::advance(view, found), None),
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
