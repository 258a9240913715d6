//! How a consumer's physical slot follows the primary: every member has a copy at the same position.

use super::plan::{SlotPlan, SlotStep, SlotsView};
use crate::base::slot::{MEMBER_SLOT_PREFIX, SlotReport};
use crate::features::settings::role::Role;
use crate::features::slots::state::{ObservedSlot, PermanentSlot, SlotRecord};

/// The slots of this name that have a consumer, on any member.
pub(super) fn in_use<'a>(view: &SlotsView<'a>, name: &str) -> impl Iterator<Item = &'a SlotReport> {
    let all = view.members.values().flatten();
    all.filter(move |slot| slot.name == name && slot.is_active && !slot.is_logical())
}

/// Moves an idle slot to the primary's position. The primary's own follows a consumer that has stayed
/// with a standby, because it would otherwise retain WAL forever.
pub(super) fn advance(view: &SlotsView, found: &ObservedSlot) -> Option<SlotStep> {
    let name = &found.name;
    let to = match view.role {
        Role::Primary => in_use(view, name).map(|slot| slot.restart).min()??,
        Role::Standby => view.on_primary(name)?.restart?,
    };
    let is_idle = !found.is_active && found.logical.is_none();
    (is_idle && found.restart? < to).then(|| SlotStep::Advance(name.clone(), to))
}

/// Plans a physical slot that is not in the settings. Returns false for any other slot, and for one that
/// a consumer has created on this standby.
pub(super) fn follow(view: &SlotsView, name: &str, plan: &mut SlotPlan) -> bool {
    let found = view.here(name);
    if name.starts_with(MEMBER_SLOT_PREFIX) || found.is_some_and(|it| it.logical.is_some()) {
        return false;
    }
    // The other site has consumers of its own, so its list says nothing about this site's slots.
    if view.state.settings.standby_cluster.is_some() {
        return false;
    }
    // One that retains no WAL has no position to keep.
    let has_original = view.on_primary(name).is_some_and(|it| {
        !it.is_logical() && !it.is_permanent && it.restart.is_some() && it.trouble.is_none()
    });
    let step = match (view.role, found) {
        (Role::Primary, Some(found)) => advance(view, found),
        (Role::Standby, None) if has_original => {
            Some(SlotStep::Create(name.to_owned(), PermanentSlot::Physical))
        }
        (Role::Standby, Some(found)) if view.known.contains_key(name) => {
            let is_useless = found.is_lost || !has_original && view.is_primary_list_current;
            if is_useless && !found.is_active {
                Some(SlotStep::Drop(name.to_owned()))
            } else {
                advance(view, found)
            }
        }
        (Role::Primary | Role::Standby, _) => return false,
    };
    plan.steps.extend(step);
    let record = SlotRecord {
        is_undeclared: true,
        ..SlotRecord::default()
    };
    plan.known.insert(name.to_owned(), record);
    true
}
