//! Records the outcome of a finished action, and chooses when the member loop runs again.

use std::time::Duration;

use cluster_core::Action;
use cluster_host::error_chain;
use tokio::time::Instant;

use super::MemberLoop;
use super::memory::LoopState;
use super::running::describe;
use crate::fencing::host_clock::now;
use crate::reconcile::actions::{ActionOutcome, Error};

/// Delay before retrying a proposal that did not reach the leader.
const PROPOSE_RETRY_DELAY: Duration = Duration::from_millis(40);
/// Delay after a failed action, so that a persistent fault does not cause a busy loop.
const RETRY_DELAY: Duration = Duration::from_millis(300);

impl MemberLoop {
    /// Records the outcome of an action, and returns the time of the next iteration.
    pub(super) fn handle_outcome(
        &self,
        memory: &mut LoopState,
        action: &Action,
        outcome: Result<ActionOutcome, Error>,
    ) -> Instant {
        match outcome {
            Ok(done) => {
                memory.failure = None;
                if matches!(action, Action::Reload { .. }) {
                    self.callbacks.reloaded();
                }
                match done {
                    ActionOutcome::Copied(_) => memory.diverged_copies.refresh(),
                    ActionOutcome::Rejoined { .. } => memory.system_identifier = None,
                    _ => {}
                }
                memory.core.completed(action, done, now());
                Instant::now()
            }
            Err(Error::Cancelled(cause)) => {
                tracing::info!(action = describe(action), %cause, "action cancelled");
                Instant::now()
            }
            Err(error) => {
                let text = error_chain(&error);
                if memory.failure.as_ref() != Some(&text) {
                    tracing::warn!(action = describe(action), error = text, "action failed");
                }
                memory
                    .core
                    .failed(action, error.failed_at(), text.clone(), now());
                memory.failure = Some(text);
                let delay = match action {
                    Action::ReadEndOfWal { .. } | Action::StartPrimary { .. } => Duration::ZERO,
                    Action::Submit(_) | Action::Promote { .. } | Action::FastForward { .. } => {
                        PROPOSE_RETRY_DELAY
                    }
                    _ => RETRY_DELAY,
                };
                Instant::now() + delay
            }
        }
    }
}
