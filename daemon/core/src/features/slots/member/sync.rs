//! Logical slot failover from PostgreSQL 17 on, which synchronizes failover slots itself.
//!
//! PostgreSQL does not synchronize over the original slot of a former primary, and a new copy is
//! unusable until the consumer has advanced. So the original is converted into a copy when the
//! server starts. Failing that, it is kept for as long as it is up to date.

use super::plan::{SlotStep, SlotsView, slot_report};
use crate::base::durability::Mode;
use crate::features::settings::role::Role;
use crate::features::slots::state::ObservedSlot;
use crate::features::upgrade::state::UpgradeStage;

/// Only the consumer of a failover slot waits for the synchronous standbys. Any other can receive a
/// transaction that a failover discards.
pub(super) fn enable_failover(view: &SlotsView) -> Vec<SlotStep> {
    let applies = view.role == Role::Primary
        && view.has_native_sync
        && view.cannot_decode.is_none()
        && view.state.settings.mode != Mode::Async
        && view.state.moving_request().is_none()
        // `pg_upgrade` refuses a slot whose consumer was disconnected before the shutdown.
        && view.state.upgrade_in(UpgradeStage::Checking).is_none()
        && view.successors().next().is_some();
    let step = |slot: &ObservedSlot| {
        let (database, _) = slot.logical.clone()?;
        // A subscriber would repeat the copy of a table if it were disconnected from its slot.
        let is_table_copy = slot.name.starts_with("pg_") && slot.name.contains("_sync_");
        (applies && !slot.has_failover && !slot.is_lost && !is_table_copy)
            .then(|| SlotStep::EnableFailover(slot.name.clone(), database))
    };
    view.found.iter().filter_map(step).collect()
}

/// Whether the standby's slot can stand for the primary's failover slot.
pub(super) fn is_usable(view: &SlotsView, found: &ObservedSlot) -> bool {
    let is_current = if found.is_copy {
        !found.is_unfinished
    } else {
        is_original(found) && !has_work_to_synchronize(view)
    };
    let original = view.on_primary(&found.name);
    let own = slot_report(&found.name, Some(found));
    is_current && !found.is_lost && original.is_some_and(|it| own.can_stand_for(it))
}

fn is_original(found: &ObservedSlot) -> bool {
    found.has_failover && !found.is_copy
}

/// One left-over slot stops the synchronization of all of them.
fn has_work_to_synchronize(view: &SlotsView) -> bool {
    view.primary.iter().any(|slot| {
        let here = view.here(&slot.name);
        (slot.has_failover || here.is_some_and(is_original))
            && slot.confirmed > here.and_then(|found| found.confirmed)
    })
}

/// The primary's original slots that every possible successor has. PostgreSQL drops a copy that its
/// upstream server lacks, and a paired site's servers are not known to have any.
pub(super) fn convertible(view: &SlotsView) -> Vec<String> {
    if view.role != Role::Primary
        || view.state.site.pairing.is_some()
        || view.successors().next().is_none()
    {
        return Vec::new();
    }
    let is_everywhere = |name: &String| {
        view.successors().all(|member| {
            let mut slots = view.members.get(member).into_iter().flatten();
            slots.any(|slot| slot.name == *name && slot.has_failover && slot.trouble.is_none())
        })
    };
    let originals = view.found.iter().filter(|found| is_original(found));
    originals
        .map(|found| found.name.clone())
        .filter(is_everywhere)
        .collect()
}
