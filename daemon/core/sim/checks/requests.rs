//! S15: a paused cluster changes its primary only on request.

use cluster_core::features::planned_work::member::pause::resumable_primary;
use cluster_core::features::planned_work::state::request::Step;
use cluster_core::features::upgrade::state::UpgradeStage;
use cluster_core::{Cause, ClusterState, Command, RuleVerdict, Verdict};

use crate::world::World;

impl World {
    /// Checks the verdict that a leader has just reached on `state`.
    pub fn check_paused(&mut self, state: &ClusterState, decided: &RuleVerdict) {
        if state.pause.is_none() {
            return;
        }
        let Verdict::Propose(command, _) = &decided.verdict else {
            return;
        };
        let is_moving = |step: &Step| matches!(step, Step::Drain { .. } | Step::Moving { .. });
        let is_open = state
            .requests
            .values()
            .any(|request| request.is_open() && is_moving(&request.step));
        // A request cancelled after the epoch ended still needs a new primary.
        let was_asked = state.granted().is_none()
            && state.latest_epoch.as_ref().is_some_and(|epoch_state| {
                let cause = epoch_state.ended_because.as_ref();
                cause.is_some_and(Cause::is_requested)
            });
        let is_restored = state
            .restore
            .as_ref()
            .is_some_and(|restore| restore.needs_new_generation());
        let is_asked = is_open
            || was_asked
            || is_restored
            || state.upgrade_stage() == Some(UpgradeStage::Undoing);
        let is_move = matches!(**command, Command::Grant(_) | Command::Revoke { .. });
        let resumes = matches!(&**command, Command::Grant(grant)
            if resumable_primary(state) == Some(&grant.member));
        if is_move && !is_asked && !resumes {
            self.violated("S15: the primary of a paused cluster is changed without a request");
        }
    }
}
