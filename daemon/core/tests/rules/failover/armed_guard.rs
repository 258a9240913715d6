//! Processes that the guard was armed for in an epoch that has ended.

use cluster_core::cluster::view::ProcessSet;
use cluster_core::{Action, Epoch, PostgresStatus};

use super::decisions::standby;
use super::held_replay::action_for;
use crate::cluster::{revoke, serving};

/// The daemon crashes after requesting a promotion, PostgreSQL hangs in it, and the guard's clock
/// is slow. If the restarted daemon promised the next epoch, the old promotion could still
/// complete.
#[test]
fn guard_armed_for_ended_epoch_is_fenced_before_promising() {
    let mut state = serving();
    revoke(&mut state);
    let unresponsive = PostgresStatus::Unresponsive {
        for_ms: 100,
        was_primary: false,
    };
    let armed = |epoch| ProcessSet {
        armed: epoch,
        guard_responds: true,
        ..ProcessSet::default()
    };
    for postgres in [&unresponsive, &standby(200)] {
        let action = action_for(&state, postgres, &armed(Some(Epoch(1))), None);
        std::assert_matches!(action, Action::Fence { .. });
        let action = action_for(&state, postgres, &armed(None), None);
        assert!(!matches!(action, Action::Fence { .. }), "{action:?}");
    }
}
