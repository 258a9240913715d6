//! Records webhook delivery positions. It adds no history entry, which would need delivery itself.

use std::collections::BTreeMap;

use crate::change::command::Rejected;
use crate::change::command::security::webhooks::WebhooksCommand;
use crate::change::context::{Applied, EntryContext, changed};
use crate::model::ClusterState;

pub(super) fn apply(
    state: &mut ClusterState,
    at: EntryContext,
    command: &WebhooksCommand,
) -> Result<Applied, Rejected> {
    let WebhooksCommand::RecordPositions { positions } = command;
    let recorded = &mut state.security.webhooks.positions;
    let mut next = BTreeMap::new();
    for (name, position) in positions {
        // A late command must not move a position back, and none may skip future events.
        let before = recorded.get(name).copied().unwrap_or(0);
        next.insert(name.clone(), (*position).min(at.index).max(before));
    }
    let is_changed = *recorded != next;
    *recorded = next;
    Ok(changed(is_changed))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn map(pairs: &[(&str, u64)]) -> BTreeMap<String, u64> {
        let owned = pairs.iter().map(|(name, at)| ((*name).to_owned(), *at));
        owned.collect()
    }

    fn record(state: &mut ClusterState, pairs: &[(&str, u64)]) -> Applied {
        let at = EntryContext {
            index: 100,
            unix_ms: 0,
        };
        let positions = map(pairs);
        apply(state, at, &WebhooksCommand::RecordPositions { positions }).expect("accepted")
    }

    #[test]
    fn positions_only_advance_and_removed_webhooks_are_forgotten() {
        let mut state = ClusterState::default();
        assert_eq!(record(&mut state, &[("a", 7), ("b", 9)]), Applied::Changed);
        let late = record(&mut state, &[("a", 5), ("b", 9)]);
        assert_eq!(late, Applied::Unchanged);
        assert_eq!(record(&mut state, &[("a", 5000)]), Applied::Changed);
        assert_eq!(state.security.webhooks.positions, map(&[("a", 100)]));
        assert!(state.history.is_empty());
    }
}
