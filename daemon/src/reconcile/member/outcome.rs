//! Records the outcome of a finished action, and chooses when the member loop runs again.

use std::time::Duration;

use cluster_core::decide::Action;
use cluster_core::model::cluster::view::LoweringRun;
use cluster_host::error_chain;
use tokio::time::Instant;

use crate::fencing::lease::now;
use crate::reconcile::actions::{ActionOutcome, Error};

use super::MemberLoop;
use super::memory::MemberMemory;
use super::running::describe;

/// Delay before retrying a proposal that did not reach the leader.
const PROPOSE_RETRY_DELAY: Duration = Duration::from_millis(40);
/// Delay after a failed action, so that a persistent fault does not cause a busy loop.
const RETRY_DELAY: Duration = Duration::from_millis(300);

impl MemberLoop {
    /// Records the outcome of an action, and returns the time of the next iteration.
    pub(super) fn handle_outcome(
        &self,
        memory: &mut MemberMemory,
        action: &Action,
        outcome: Result<ActionOutcome, Error>,
    ) -> Instant {
        match outcome {
            // Ignore a seal whose WAL ends before this member's known flush position. Recovery will
            // reach the same end, and the directory then becomes a new incarnation.
            Ok(ActionOutcome::Sealed(seal))
                if self.flush_marks.of(Some(seal.incarnation)) > Some(seal.end) =>
            {
                memory.wal_read_failed_at = Some(Instant::now());
                Instant::now()
            }
            Ok(done) => {
                memory.failure = None;
                memory.retries.completed(action);
                if matches!(action, Action::Reload { .. }) {
                    self.callbacks.reloaded();
                }
                if let (Action::Attach { .. }, ActionOutcome::Plain) = (action, &done) {
                    (memory.source_conflict, memory.seal) = (None, None);
                }
                memory.record_outcome(done);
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
                if !matches!(error, Error::WalCopy(_)) {
                    memory.retries.failed(action, now(), text.clone());
                }
                memory.failure = Some(text);
                if matches!(action, Action::Attach { .. } | Action::Clone { .. }) {
                    memory.forget_refusal();
                }
                match action {
                    Action::ReadEndOfWal { .. } => {
                        memory.wal_read_failed_at = Some(Instant::now());
                        return Instant::now();
                    }
                    Action::Submit(_) | Action::Promote { .. } | Action::FastForward { .. } => {
                        return Instant::now() + PROPOSE_RETRY_DELAY;
                    }
                    Action::Clone { from, .. } => memory.failed_clone_source = Some(from.clone()),
                    Action::Rewind { .. } if error.is_local() => {
                        memory.rewind_impossible |= memory.retries.rewind_is_exhausted()
                    }
                    Action::StopForRestart { epoch } | Action::StopToLower { epoch } => {
                        memory.stopped_for_restart(*epoch)
                    }
                    Action::StopForDemotion { epoch } => memory.stopped_for_demotion(*epoch),
                    // Do not retry: clients are waiting, so the server starts with its previous
                    // values.
                    Action::LowerParameters { .. } => {
                        memory.lowered(LoweringRun::Failed);
                        return Instant::now();
                    }
                    _ => {}
                }
                Instant::now() + RETRY_DELAY
            }
        }
    }
}
