//! Logical slot failover before PostgreSQL 17, which does not synchronize slots itself.
//!
//! A standby installs a copy of the primary's slot at startup, the only time PostgreSQL reads slot
//! files, and then advances it.
//!
//! A copy may exist and still be incomplete. Decoding needs the WAL and, unless the slot is new, a
//! serialized snapshot at its restart point, and catalog rows that the primary retains only once it
//! knows about the copy. A consumer of an incomplete copy would silently miss changes.

use crate::model::replication::slots::{ObservedSlot, PermanentSlot, SlotRecord, SlotReport};

use super::slot_plan::{SlotPlan, SlotStep, SlotsView};

/// How many consecutive checks must find the copy ahead of the primary's slot before it counts as
/// stale. Reports from the primary can lag.
const STALE_AFTER_CHECKS: u32 = 5;

/// Plans the steps for one logical slot on a standby and returns its problem, if any.
pub(crate) fn on_standby(
    view: &SlotsView,
    (name, wanted): (&String, &PermanentSlot),
    found: Option<&ObservedSlot>,
    known: &mut SlotRecord,
    plan: &mut SlotPlan,
) -> Option<String> {
    let primary = view.on_primary(name);
    let Some(found) = found else {
        // Such a copy could never advance, so the restart would be in vain.
        if view.lacks_wal_for(name) {
            return Some(
                "cannot be copied until its consumer has reached this standby's oldest WAL"
                    .to_owned(),
            );
        }
        if let Some(state) = primary.and_then(|slot| slot.state.as_ref()) {
            plan.install_at_start.insert(name.clone(), state.clone());
        }
        let problem = "is not on this standby yet; it is copied from the primary at the next restart \
         (clusterctl restart --pending)";
        return Some(problem.to_owned());
    };
    if !found.matches_definition(wanted) {
        return Some("exists here with a different definition".to_owned());
    }
    let Some(primary) = primary else {
        // A failover needs to know whether a copy is usable. The last primary has the original.
        let mut entries = view.state.ledger.entries.iter();
        let last = entries.rfind(|entry| entry.fork.is_some())?;
        if last.member == *view.me {
            return None;
        }
        return incompleteness(found, known, plan);
    };
    track_catalog_xmin(view, primary, known);
    if primary.needs_no_snapshot {
        known.created_at = primary.restart;
    }
    // A new primary's slot lags behind what the consumer had confirmed to its predecessor.
    let inherited = view.state.granted().map(|epoch_state| epoch_state.start);
    let is_ahead = found.confirmed > primary.confirmed.max(inherited);
    known.is_ahead_for = if is_ahead { known.is_ahead_for + 1 } else { 0 };
    let is_useless = found.is_lost || known.is_ahead_for >= STALE_AFTER_CHECKS;
    if is_useless && !found.is_active {
        plan.steps.push(SlotStep::Drop(name.clone()));
    }
    let PermanentSlot::Logical { database, .. } = wanted else {
        return None;
    };
    if let Some(to) = primary.confirmed.filter(|to| Some(*to) > found.confirmed) {
        let step = SlotStep::Decode(name.clone(), database.clone(), to);
        plan.steps.push(step);
    }
    incompleteness(found, known, plan)
}

/// Why a consumer could not resume from the copy, which is then listed as unfinished.
fn incompleteness(found: &ObservedSlot, known: &SlotRecord, plan: &mut SlotPlan) -> Option<String> {
    let problem = match is_complete(found, known) {
        _ if found.is_lost => "has been invalidated: required WAL was removed",
        // The copy is complete and may only seem ahead because the primary's report lags.
        true if known.is_ahead_for < STALE_AFTER_CHECKS => return None,
        true => "is left over from when this server was the primary",
        false => "is not ready for failover until its consumer has advanced further",
    };
    plan.unfinished.push(found.name.clone());
    Some(problem.to_owned())
}

/// Records the oldest transaction whose catalog rows the primary retains for this standby: the
/// `catalog_xmin` of the primary's slot when it first received this standby's feedback.
fn track_catalog_xmin(view: &SlotsView, primary: &SlotReport, known: &mut SlotRecord) {
    let own = view.me.slot_name();
    let mut slots = view.primary.iter();
    let is_known = slots.any(|slot| slot.name == own && slot.catalog_xmin.is_some());
    let epoch = view.state.epoch();
    known.kept_from = match known.kept_from {
        _ if !is_known => None,
        Some((of, xid)) if of == epoch => Some((of, xid)),
        Some(_) | None => primary.catalog_xmin.map(|xid| (epoch, xid)),
    };
}

fn is_complete(found: &ObservedSlot, known: &SlotRecord) -> bool {
    let is_kept = known.kept_from.zip(found.catalog_xmin);
    let is_new = known.created_at.is_some() && known.created_at == found.restart;
    (found.has_snapshot || is_new)
        && !found.lacks_wal
        && is_kept.is_some_and(|((_, from), needs)| !is_before(needs, from))
}

/// Compares transaction ids modulo 2^32, as PostgreSQL does.
fn is_before(left: u32, right: u32) -> bool {
    left != right && right.wrapping_sub(left) < 1 << 31
}
