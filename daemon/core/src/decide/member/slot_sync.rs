//! Logical slot failover from PostgreSQL 17 on, which synchronizes failover slots itself.
//!
//! PostgreSQL does not synchronize over the original slot of a former primary, and a new copy is
//! unusable until the consumer has advanced. So the original is converted into a copy when the
//! server starts. Failing that, it is kept for as long as it is up to date.

use crate::model::replication::slots::ObservedSlot;
use crate::model::settings::Role;

use super::slot_plan::{SlotStep, SlotsView};

/// The step for a failover slot on a standby, and its problem.
pub(super) fn on_standby(view: &SlotsView, name: &str) -> (Option<SlotStep>, Option<String>) {
    let step = match view.here(name) {
        Some(found) if found.is_copy && !found.is_unfinished && !found.is_lost => {
            return (None, None);
        }
        Some(found) if is_left_over(view, found) => {
            if !found.is_lost && found.confirmed.is_some() && !has_work_to_synchronize(view) {
                return (None, None);
            }
            Some(SlotStep::Drop(name.to_owned()))
        }
        Some(_) | None => None,
    };
    let not_yet = "is not synchronized to this standby yet; a promotion now would lose the \
        consumer's position";
    let cause = view.cannot_decode.as_deref().unwrap_or(not_yet);
    (step, Some(cause.to_owned()))
}

/// Whether the slot dates from when this standby was the primary, and the new primary has it.
pub(super) fn is_left_over(view: &SlotsView, found: &ObservedSlot) -> bool {
    let on_primary = view.on_primary(&found.name);
    view.role == Role::Standby
        && is_original(found)
        && !found.is_active
        && on_primary.is_some_and(|slot| slot.restart.is_some())
}

fn is_original(found: &ObservedSlot) -> bool {
    found.has_failover && !found.is_copy
}

/// One left-over slot stops the synchronization of all of them.
fn has_work_to_synchronize(view: &SlotsView) -> bool {
    view.primary.iter().any(|slot| {
        let here = view.here(&slot.name);
        (slot.must_survive() || here.is_some_and(is_original))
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
