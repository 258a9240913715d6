//! What a switchover waits for, so that every logical slot reaches the new primary.

use std::time::Duration;

use super::state::are_usable;
use crate::base::MemberName;
use crate::base::slot::SlotReport;
use crate::cluster::report::MemberReport;
use crate::cluster::view::ClusterView;
use crate::features::planned_work::state::request::Request;

/// How long the primary may take to list its slots again. One that cannot is a reason to switch over.
const LISTING_LIMIT: Duration = Duration::from_secs(3);

/// The primary's report, if it may have logical slots.
pub(crate) fn logical_primary<'a>(view: &'a ClusterView) -> Option<&'a MemberReport> {
    let report = view.fresh(&view.state.granted()?.holder)?;
    let listing = report.health.slots.status.listing?;
    listing.has_logical_wal.then_some(report)
}

/// Whether the primary's list of slots may lack one that was created just before the request.
pub(crate) fn awaits_listing(view: &ClusterView, request: &Request) -> bool {
    let listing = logical_primary(view).and_then(|it| it.health.slots.status.listing);
    listing.is_some_and(|listing| listing.after_index < request.index)
        && view.request_ages.get(&request.id) < Some(&LISTING_LIMIT)
}

/// What `to` must still do before the primary is drained. Its restart must not add to the outage.
pub(crate) fn unprepared(view: &ClusterView, to: &MemberName) -> Option<String> {
    let (primary, target) = (logical_primary(view)?, view.fresh(to)?);
    missing(
        &primary.health.slots.observed,
        &target.health.slots.observed,
    )
    .or_else(|| {
        let restarts =
            target.health.slots.status.has_staged && are_usable(&target.health.slots.observed);
        restarts.then(|| "has not restarted to load its copies of the logical slots".to_owned())
    })
}

/// Why a slot of the drained primary would be lost. It has then been created during the drain.
pub(crate) fn lost(view: &ClusterView, to: &MemberName) -> Option<String> {
    let status = &logical_primary(view)?.health.slots.status;
    missing(
        status.final_slots.as_ref()?,
        &view.fresh(to)?.health.slots.observed,
    )
}

/// Why a slot would be lost if the paired site took over now.
pub(crate) fn lost_at_other_site(view: &ClusterView) -> Option<String> {
    let copies = view.site.other()?.slot_copies.as_ref()?;
    missing(&logical_primary(view)?.health.slots.observed, copies)
}

fn missing(originals: &[SlotReport], copies: &[SlotReport]) -> Option<String> {
    let in_order = |slot: &&SlotReport| slot.is_logical() && slot.trouble.is_none();
    originals.iter().filter(in_order).find_map(|original| {
        let copy = copies.iter().find(|copy| copy.name == original.name);
        let trouble = match copy.filter(|copy| copy.can_stand_for(original)) {
            Some(copy) => copy.trouble.as_deref()?,
            None => copy
                .and_then(|copy| copy.trouble.as_deref())
                .unwrap_or("has not been copied yet"),
        };
        let name = &original.name;
        Some(format!("would lose logical slot {name}, which {trouble}"))
    })
}
