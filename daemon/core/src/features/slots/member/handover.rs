//! The last changes to a new primary's logical slots, before their consumers can connect.

use super::plan::SlotStep;
use crate::base::slot::SlotReport;
use crate::base::{Lsn, PostgresStatus};
use crate::cluster::report::MemberReport;
use crate::features::slots::state::ObservedSlot;

/// Brings the copies to where the last primary's slots were, so that consumers receive nothing twice.
/// `final_slots` is its list from the end of a switchover, in which a missing slot has been dropped.
pub fn steps(
    found: &[ObservedSlot],
    reported: &[SlotReport],
    final_slots: Option<&[SlotReport]>,
    is_followed: impl Fn(&ObservedSlot) -> bool,
    fork: Lsn,
) -> Vec<SlotStep> {
    let step = |copy: &ObservedSlot| {
        let (database, _) = copy.logical.as_ref().filter(|_| is_followed(copy))?;
        let mut originals = final_slots.unwrap_or(reported).iter();
        let Some(original) = originals.find(|slot| slot.name == copy.name) else {
            return final_slots.map(|_| SlotStep::Drop(copy.name.clone()));
        };
        let to = original.confirmed?.min(fork);
        (!copy.is_lost && Some(to) > copy.confirmed)
            .then(|| SlotStep::Decode(copy.name.clone(), database.clone(), to))
    };
    found.iter().filter_map(step).collect()
}

/// The last known end of the lost primary's WAL, if a consumer may have read WAL that never arrived
/// here. It will ask to resume after that, and would skip any change that is written before there.
pub fn end_of_lost_wal(
    found: &[ObservedSlot],
    last_primary: Option<&MemberReport>,
    fork: Lsn,
) -> Option<Lsn> {
    let is_drained = last_primary.is_some_and(|it| it.health.slots.status.final_slots.is_some());
    if is_drained || found.iter().all(|slot| slot.logical.is_none()) {
        return None;
    }
    let flushed = last_primary.and_then(|report| match &report.postgres {
        PostgresStatus::Primary(primary) => Some(primary.flushed),
        _ => None,
    });
    let slots = last_primary
        .into_iter()
        .flat_map(|it| &it.health.slots.observed);
    let confirmed = slots.filter_map(|slot| slot.confirmed);
    confirmed.chain(flushed).chain([fork]).max()
}
