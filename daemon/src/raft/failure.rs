//! Fatal Raft failures. After a failed write the state on disk is unknown, so the member must not
//! write or answer again and the process must exit.

use std::sync::Arc;

use parking_lot::Mutex;

/// Called once with a message for the operator; must terminate the process.
pub type OnFailure = Arc<dyn Fn(&str) + Send + Sync>;

/// Records the fatal failure, if any, that excludes this member from Raft.
#[derive(Clone)]
pub struct Failure {
    cause: Arc<Mutex<Option<String>>>,
    on_failure: OnFailure,
}

impl Failure {
    /// Creates a handle with no failure recorded.
    pub fn new(on_failure: OnFailure) -> Failure {
        Failure {
            cause: Arc::default(),
            on_failure,
        }
    }

    /// Records a fatal failure. Only the first call has an effect.
    pub fn fail(&self, cause: &str) {
        {
            let mut slot = self.cause.lock();
            if slot.is_some() {
                return;
            }
            *slot = Some(cause.to_owned());
        }
        tracing::error!(
            reason = cause,
            "fatal Raft error; this member stops participating"
        );
        (self.on_failure)(cause);
    }

    /// The cause of the failure, if there was one.
    pub fn cause(&self) -> Option<String> {
        self.cause.lock().clone()
    }
}

impl std::fmt::Debug for Failure {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Failure")
            .field("why", &self.cause())
            .finish_non_exhaustive()
    }
}
