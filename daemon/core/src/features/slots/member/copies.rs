//! How a standby follows each of the primary's logical slots.
//!
//! PostgreSQL reads slot files only at startup. So a copy is first *staged*: the standby stores the
//! slot's file, the snapshot at its restart point and the WAL from there, and keeps them current. Its
//! next start installs the copy, and a promotion is preceded by a restart if necessary. An installed
//! copy is advanced in SQL. A slot that PostgreSQL synchronizes is staged until that copy is usable.
//!
//! The consumer of a copy without its snapshot or its WAL would miss changes, so such a copy is never
//! kept.

use super::plan::{SlotPlan, SlotStep, SlotsView, slot_report};
use super::sync;
use crate::base::Lsn;
use crate::base::slot::SlotReport;
use crate::features::slots::state::{ObservedSlot, SlotRecord};

/// How many consecutive checks must find the copy ahead of the primary's slot before it counts as
/// stale. Reports from the primary can lag.
const STALE_AFTER_CHECKS: u32 = 5;

/// In bytes. Decoding this much takes 10 to 30 ms.
const REREAD_PER_POLL: u64 = 8 << 20;

const NO_COPY: &str = "has not been copied to this standby";

/// Plans the steps for one logical slot on a standby, and returns its report.
pub(super) fn on_standby(
    view: &SlotsView,
    name: &str,
    known: &mut SlotRecord,
    plan: &mut SlotPlan,
) -> SlotReport {
    let found = view.here(name);
    let with = |trouble: Option<&str>| SlotReport {
        trouble: trouble.map(str::to_owned),
        ..slot_report(name, found)
    };
    if found.is_some_and(|found| found.logical.is_none()) {
        return with(Some("exists here as a physical slot"));
    }
    let Some(original) = view.on_primary(name).filter(|slot| slot.is_logical()) else {
        return with(without_original(view, found, known, plan));
    };
    if original.is_lost {
        found.inspect(|found| discard(found, plan));
        return with(Some("has been invalidated on the primary"));
    }
    if original.needs_no_snapshot {
        known.created_at = original.restart;
    }
    let is_synchronized = original.has_failover && view.is_synchronized();
    if let Some(found) = found {
        let is_usable = if is_synchronized {
            sync::is_usable(view, found)
        } else {
            follow(view, found, original, known, plan)
        };
        if is_usable {
            return with(None);
        }
        discard(found, plan);
    }
    if view.state.never_promoted(view.me).is_some() {
        return with(Some("is not copied to a member that is never promoted"));
    }
    if !view.has_logical_wal {
        return with(view.cannot_decode.as_deref());
    }
    plan.steps.push(SlotStep::Stage {
        original: Box::new(original.clone()),
        is_synchronized,
    });
    SlotReport {
        name: name.to_owned(),
        restart: original.restart,
        confirmed: original.confirmed,
        logical: original.logical.clone(),
        is_two_phase: original.is_two_phase,
        has_failover: original.has_failover,
        needs_restart: !is_synchronized,
        ..SlotReport::default()
    }
}

/// Judges a copy by itself, because a failover needs to know whether it is usable.
fn without_original(
    view: &SlotsView,
    found: Option<&ObservedSlot>,
    known: &SlotRecord,
    plan: &mut SlotPlan,
) -> Option<&'static str> {
    let Some(found) = found else {
        return Some(NO_COPY);
    };
    // The last primary has the original.
    let mut entries = view.state.ledger.entries.iter();
    let last = entries.rfind(|entry| entry.fork.is_some());
    if last.is_none_or(|last| last.member == *view.me) {
        return None;
    }
    if found.is_copy {
        return (found.is_lost || found.is_unfinished).then_some(NO_COPY);
    }
    if is_complete(found, known) {
        return None;
    }
    plan.unfinished.push(found.name.clone());
    Some("has only an incomplete copy on this standby")
}

/// Advances an installed copy. Returns whether a consumer could resume from it.
fn follow(
    view: &SlotsView,
    found: &ObservedSlot,
    original: &SlotReport,
    known: &mut SlotRecord,
    plan: &mut SlotPlan,
) -> bool {
    // A new primary's slot lags behind what the consumer had confirmed to its predecessor.
    let is_ahead = found.confirmed > original.confirmed.max(view.start_of_epoch());
    known.is_ahead_for = if is_ahead { known.is_ahead_for + 1 } else { 0 };
    // Only PostgreSQL can advance a copy that it has synchronized.
    let is_usable = !found.is_copy
        && is_complete(found, known)
        && known.is_ahead_for < STALE_AFTER_CHECKS
        && slot_report(&found.name, Some(found)).can_stand_for(original);
    let to = original.confirmed.min(Some(view.replayed));
    if let (true, Some(to), Some((database, _))) = (is_usable, to, &found.logical)
        && Some(to) > found.confirmed
    {
        known.is_deferred_for += 1;
        if view.state.moving_request().is_some()
            || has_released(original, found)
            || is_worth_decoding(found, to, known.is_deferred_for)
        {
            known.is_deferred_for = 0;
            let step = SlotStep::Decode(found.name.clone(), database.clone(), to);
            plan.steps.push(step);
        }
    }
    is_usable
}

/// Whether the primary's slot no longer retains all WAL and catalog rows that the copy needs.
fn has_released(original: &SlotReport, copy: &ObservedSlot) -> bool {
    let xmins = original.catalog_xmin.zip(copy.catalog_xmin);
    original.restart > copy.restart
        || xmins.is_some_and(|(new, old)| new.wrapping_sub(old).cast_signed() > 0)
}

/// Each advance reads the WAL from the copy's `restart_lsn` again, and an open transaction holds that
/// back. The advance waits until that is in proportion to the new WAL or the time since the last one.
fn is_worth_decoding(copy: &ObservedSlot, to: Lsn, polls: u32) -> bool {
    let (restart, confirmed) = copy.restart.zip(copy.confirmed).unwrap_or((to, to));
    let allowed = (to.0 - confirmed.0) * 2 + u64::from(polls) * REREAD_PER_POLL;
    confirmed.0.saturating_sub(restart.0) <= allowed
}

/// Drops a useless copy, at the latest before a promotion. PostgreSQL drops its own.
pub(super) fn discard(found: &ObservedSlot, plan: &mut SlotPlan) {
    if found.is_copy {
        return;
    }
    plan.unfinished.push(found.name.clone());
    if !found.is_active {
        plan.steps.push(SlotStep::Drop(found.name.clone()));
    }
}

fn is_complete(found: &ObservedSlot, known: &SlotRecord) -> bool {
    let is_new = known.created_at.is_some() && known.created_at == found.restart;
    (found.has_snapshot || is_new) && !found.lacks_wal && !found.is_lost
}

/// Plans a slot that is not in the settings, and returns its report if it exists or should.
pub(super) fn undeclared(view: &SlotsView, name: &str, plan: &mut SlotPlan) -> Option<SlotReport> {
    let (found, record) = (view.here(name), view.known.get(name));
    let mut known = record.copied().unwrap_or(SlotRecord {
        is_undeclared: true,
        ..SlotRecord::default()
    });
    let mut report = found.map(|found| slot_report(name, Some(found)));
    if view.on_primary(name).is_some_and(SlotReport::is_logical) {
        // From PostgreSQL 16 on, a consumer can have a slot of its own on a standby.
        let is_foreign = |found: &ObservedSlot| {
            record.is_none()
                && !found.is_copy
                && (found.is_active || found.confirmed > view.start_of_epoch())
        };
        if found.is_some_and(is_foreign) {
            let trouble = "cannot be copied, because this standby has its own slot of that name";
            report.as_mut()?.trouble = Some(trouble.to_owned());
            return report;
        }
        report = Some(on_standby(view, name, &mut known, plan));
    } else if record.is_none() {
        return report;
    } else if view.is_primary_list_current {
        // Its consumer has dropped it. Otherwise it was lost in a failover, and the new primary has
        // not retained the catalog rows that it needs.
        discard(found.filter(|found| found.logical.is_some())?, plan);
    }
    plan.known.insert(name.to_owned(), known);
    report
}
