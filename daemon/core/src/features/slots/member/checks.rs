//! The readiness checks of a server's replication slots, and the room that is kept for members.

use std::collections::BTreeSet;

use super::physical;
use super::plan::{SlotPlan, SlotStep, SlotsView};
use crate::base::check::CheckResult;
use crate::base::slot::{MEMBER_SLOT_PREFIX, SlotReport};
use crate::features::settings::role::Role;
use crate::features::slots::state::{
    ObservedSlot, PermanentSlot, ReplicationCapacity, SPARE_SLOTS, limit_for,
};

/// `pg_basebackup` uses one WAL sender for the files and one for the WAL.
const CLONE_SENDERS: usize = 2;
/// How many findings a check describes. The others follow once these are resolved.
const MAX_FINDINGS: usize = 3;

/// One result for any number of pairs of message and remedy.
pub fn combine(mut findings: impl Iterator<Item = (String, String)>) -> CheckResult {
    let (mut messages, mut remedies): (Vec<_>, Vec<_>) =
        findings.by_ref().take(MAX_FINDINGS).unzip();
    if messages.is_empty() {
        return CheckResult::Passed;
    }
    let more = findings.count();
    if more > 0 {
        messages.push(format!("and {more} more"));
    }
    remedies.dedup();
    CheckResult::failed(messages.join("; "), remedies.join("; "))
}

/// Postpones the creation of permanent slots that would leave no room for the members, and checks
/// that every member could stream from this server and be cloned from it.
pub fn reserve_capacity(
    view: &SlotsView,
    capacity: ReplicationCapacity,
    plan: &mut SlotPlan,
) -> CheckResult {
    let others = view.state.databases().filter(|(name, _)| *name != view.me);
    let members: Vec<String> = others.map(|(name, _)| name.slot_name()).collect();
    let is_missing = |name: &&String| view.here(name).is_none();
    let taken = capacity.slots + members.iter().filter(is_missing).count();
    let mut free = capacity.max_slots.saturating_sub(taken);
    let of_site = view
        .state
        .site
        .pairing
        .as_ref()
        .map(|pairing| &pairing.slot);
    let mut postponed = Vec::new();
    plan.steps.retain(|step| {
        let name = step.slot();
        let fits = match step {
            SlotStep::Create(..) => {
                free > SPARE_SLOTS || of_site.is_some_and(|of_site| of_site == name)
            }
            // A copy may use the spare slots, as its original does.
            SlotStep::Stage { .. } if view.here(name).is_none() => free > 0,
            SlotStep::Stage { .. }
            | SlotStep::Advance(..)
            | SlotStep::Decode(..)
            | SlotStep::EnableFailover(..)
            | SlotStep::Drop(_) => return true,
        };
        if fits {
            free = free.saturating_sub(1);
        } else {
            postponed.push(name.to_owned());
        }
        fits
    });
    for report in plan
        .reports
        .iter_mut()
        .filter(|slot| postponed.contains(&slot.name))
    {
        report.needs_restart = false;
        report.trouble = Some("is not created until max_replication_slots is raised".to_owned());
    }

    let slots = taken
        + plan
            .reports
            .iter()
            .map(|slot| &slot.name)
            .filter(is_missing)
            .count();
    let senders = capacity.client_senders + members.len() + CLONE_SENDERS;
    let lacks_slots = slots >= capacity.max_slots || !postponed.is_empty();
    let shortages = [
        lacks_slots.then(|| {
            shortage(
                "max_replication_slots",
                capacity.max_slots,
                slots + SPARE_SLOTS,
            )
        }),
        (senders > capacity.max_senders)
            .then(|| shortage("max_wal_senders", capacity.max_senders, senders)),
    ];
    combine(shortages.into_iter().flatten())
}

fn shortage(parameter: &str, limit: usize, needed: usize) -> (String, String) {
    let raised = limit_for(needed);
    (
        format!("{parameter} is {limit}, but members, consumers, clones and backups need {needed}"),
        format!(
            "run `clusterctl settings set parameters.{parameter}={raised}`, then `clusterctl restart --pending`"
        ),
    )
}

/// The output plugins of the slots that this server has or would get.
pub fn output_plugins(view: &SlotsView) -> BTreeSet<String> {
    let declared = view.state.settings.slots.values();
    let declared = declared.filter_map(|slot| match slot {
        PermanentSlot::Logical { plugin, .. } => Some(plugin),
        PermanentSlot::Physical => None,
    });
    let own = view.found.iter().map(|slot| &slot.logical);
    let existing = own.chain(view.primary.iter().map(|slot| &slot.logical));
    let existing = existing.flatten().map(|(_, plugin)| plugin);
    declared.chain(existing).cloned().collect()
}

/// Marks the slots that no consumer could read, because `output_plugin_libraries` lacks their plugin.
pub fn require_plugins(allowed: &[String], plan: &mut SlotPlan) {
    for slot in &mut plan.reports {
        if let Some((_, plugin)) = &slot.logical
            && !allowed.contains(plugin)
        {
            slot.trouble = Some(format!(
                "uses the plugin {plugin}, which is not in output_plugin_libraries"
            ));
            plan.refused_plugins.push(slot.name.clone());
        }
    }
}

/// Checks the slots that must survive a failover. `None` if there are none, or if no failover makes
/// this server a primary.
pub fn unusable(view: &SlotsView, plan: &SlotPlan) -> Option<CheckResult> {
    let is_candidate = view.state.settings.standby_cluster.is_none()
        && view.state.never_promoted(view.me).is_none();
    let matters = |slot: &&SlotReport| match view.role {
        Role::Primary => slot.must_survive(),
        // The primary reports a slot that is broken there.
        Role::Standby => view
            .on_primary(&slot.name)
            .map_or(slot.is_permanent, |original| {
                original.must_survive() && original.trouble.is_none()
            }),
    };
    let mut slots = plan.reports.iter().filter(matters).peekable();
    if slots.peek().is_none() || view.role == Role::Standby && !is_candidate {
        return None;
    }
    Some(combine(slots.filter_map(|slot| {
        let message = format!("slot {}: {}", slot.name, slot.trouble.as_ref()?);
        Some((message, remedy(view, plan, slot)))
    })))
}

fn remedy(view: &SlotsView, plan: &SlotPlan, slot: &SlotReport) -> String {
    let name = &slot.name;
    let (wanted, found) = (view.state.settings.slots.get(name), view.here(name));
    let is_primary = view.role == Role::Primary;
    let is_lost = match found {
        Some(found) => found.is_lost,
        None => plan.known.get(name).is_some_and(|known| known.was_made),
    };
    let can_decode = wanted != Some(&PermanentSlot::Physical) && view.cannot_decode.is_none();
    match (wanted, found) {
        _ if plan.refused_plugins.contains(name) => {
            "add the plugin to the parameter output_plugin_libraries, or reset that parameter"
                .to_owned()
        }
        (Some(wanted), Some(found)) if !found.matches_definition(wanted) => {
            format!(
                "correct the setting slots.{name}, or {}",
                drop_slot(view, name)
            )
        }
        (Some(wanted), _) if can_decode && is_primary && is_lost => format!(
            "run `clusterctl settings set slots.{name}=`, then {}, and resynchronize the consumer",
            declare(name, wanted)
        ),
        (None, Some(_)) if is_primary => {
            format!("{}, and resynchronize the consumer", drop_slot(view, name))
        }
        (None, Some(_)) if !plan.known.contains_key(name) => drop_slot(view, name),
        _ if can_decode && !is_primary => {
            "wait for the copy, or remove the cause if there is one".to_owned()
        }
        _ => "remove the cause, or the slot".to_owned(),
    }
}

/// Finds the undeclared slots that may have been forgotten: idle physical ones, and those created on a
/// standby. They are never dropped, because each is the only record of its consumer's position.
pub fn unmanaged(view: &SlotsView, plan: &SlotPlan) -> CheckResult {
    let slots = view.found.iter();
    let slots = slots.filter(|slot| !slot.name.starts_with(MEMBER_SLOT_PREFIX) && !slot.is_lost);
    combine(
        slots.filter_map(|slot| match (view.role, plan.known.get(&slot.name)) {
            (Role::Primary, Some(known)) if known.is_undeclared => unused(view, slot),
            (Role::Standby, None) => left_behind(view, slot),
            (Role::Primary | Role::Standby, _) => None,
        }),
    )
}

fn unused(view: &SlotsView, slot: &ObservedSlot) -> Option<(String, String)> {
    let name = &slot.name;
    let is_used = slot.is_active || physical::in_use(view, name).next().is_some();
    if is_used || slot.logical.is_some() || slot.restart.is_none() {
        return None;
    }
    let keep = declare(name, &PermanentSlot::Physical);
    Some((
        format!("slot {name} has no consumer, and retains WAL on every member"),
        format!(
            "if it is needed, run {keep}; otherwise {}",
            drop_slot(view, name)
        ),
    ))
}

fn left_behind(view: &SlotsView, slot: &ObservedSlot) -> Option<(String, String)> {
    let name = &slot.name;
    if slot.is_active || slot.is_copy || slot.restart.is_none() {
        return None;
    }
    Some((
        format!(
            "slot {name} is inactive on this standby; it retains WAL and can hold back vacuum on the primary"
        ),
        format!(
            "unless its consumer returns to {}, {}",
            view.me,
            drop_slot(view, name)
        ),
    ))
}

fn declare(name: &str, definition: &PermanentSlot) -> String {
    let assignment = crate::base::text::single_quoted(&format!("slots.{name}={definition}"));
    format!("`clusterctl settings set {assignment}`")
}

/// Slot names consist of lower-case letters, digits and underscores, and need no escaping.
fn drop_slot(view: &SlotsView, name: &str) -> String {
    let member = view.me;
    format!(
        "run `clusterctl query --member {member} -c \"SELECT pg_drop_replication_slot('{name}')\"` \
         as root on {member}"
    )
}
