//! Whether an earlier primary may have created a logical slot that the current primary lacks.
//!
//! A standby learns of a slot from the primary's reports, which it can miss. Its own records are
//! therefore no evidence that a slot never existed.

use std::collections::BTreeSet;

use super::plan::SlotsView;
use crate::base::{Epoch, MemberName};
use crate::cluster::state::ClusterState;

/// The other members that were primary while the slot was in the settings and have not reported
/// since that they did not create it.
pub(super) fn possible_creators<'a>(view: &SlotsView<'a>, name: &str) -> BTreeSet<&'a MemberName> {
    let since = defined_in(view.state, name);
    let has_denied = |member: &MemberName, epoch: Epoch| {
        let mut slots = view.members.get(member).into_iter().flatten();
        slots.any(|slot| slot.name == name && slot.not_created_before > Some(epoch))
    };
    let grants = view.state.ledger.entries.iter();
    grants
        .filter(|grant| grant.epoch >= since && grant.member != *view.me)
        .filter(|grant| !has_denied(&grant.member, grant.epoch))
        .map(|grant| &grant.member)
        .collect()
}

/// Whether the slot was in the settings before the data came from another cluster, where its
/// consumer may have used it.
pub(super) fn is_inherited(state: &ClusterState, name: &str) -> bool {
    let first = state.inherited_before();
    first.is_some_and(|first| defined_in(state, name) < first)
}

/// The epoch in which the slot was last added to the settings, or 0 if that is no longer recorded.
fn defined_in(state: &ClusterState, name: &str) -> Epoch {
    let mut changes = state.settings_log.windows(2);
    let added = changes.rfind(|pair| !pair[0].settings.slots.contains_key(name));
    let mut history = state.history.iter();
    let event = added.and_then(|pair| history.find(|entry| entry.index == pair[1].revision));
    event.map_or(Epoch::NONE, |entry| entry.epoch)
}
