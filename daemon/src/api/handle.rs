//! Proposes operator requests and waits for their outcome; shared by HTTP and gRPC.
//!
//! Raft replicates the outcome to every member, so watching the local status is enough.

use std::sync::Arc;
use std::time::Duration;

use cluster_core::cluster::command::COMMAND_VERSION;
use cluster_core::cluster::{conflicts, limits};
use cluster_core::features::planned_work::state::request::Step;
use cluster_core::{
    Applied, Command, MemberName, Rejected, Request, RequestId, RequestOutcome, StampedCommand,
    apply,
};
use tokio::sync::watch;
use tokio::time::Instant;

use super::error::OpError;
use crate::peer::messages::ProposeError;
use crate::reconcile::local_status::{LocalStatus, Propose};

/// Timeout of a proposal, after which its outcome is reported as unknown.
pub const PROPOSE_TIMEOUT: Duration = Duration::from_secs(5);

/// The result of waiting for a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WaitOutcome {
    /// The request succeeded.
    Done(String),
    /// The request failed.
    Failed(String),
    /// The request was still in progress when the wait ended.
    Unknown,
}

/// Reads the local status and proposes commands on behalf of an API client.
#[derive(Clone)]
pub struct ClusterHandle {
    local_status: watch::Receiver<Arc<LocalStatus>>,
    propose: Arc<dyn Propose>,
}

impl ClusterHandle {
    /// Creates a handle from a status receiver and a proposer.
    pub fn new(
        local_status: watch::Receiver<Arc<LocalStatus>>,
        propose: Arc<dyn Propose>,
    ) -> ClusterHandle {
        ClusterHandle {
            local_status,
            propose,
        }
    }

    /// Returns the latest local status without blocking.
    pub fn local_status(&self) -> Arc<LocalStatus> {
        Arc::clone(&self.local_status.borrow())
    }

    /// Returns a new receiver of status updates.
    pub fn subscribe(&self) -> watch::Receiver<Arc<LocalStatus>> {
        self.local_status.clone()
    }

    /// Proposes a command, waiting at most [`PROPOSE_TIMEOUT`].
    ///
    /// # Errors
    /// The command was rejected, there is no leader, or the outcome is unknown.
    pub async fn propose(&self, command: Command) -> Result<(), ProposeError> {
        tokio::time::timeout(PROPOSE_TIMEOUT, self.propose.propose(command))
            .await
            .unwrap_or(Err(ProposeError::Unknown))
    }

    /// Applies `command` to a copy of the local cluster state.
    ///
    /// # Errors
    /// The command would be rejected.
    pub fn dry_run(&self, command: Command) -> Result<Applied, Rejected> {
        let local_status = self.local_status();
        limits::check(&local_status.state, &command)?;
        conflicts::check(&local_status.state, &command)?;
        let mut state = (*local_status.state).clone();
        let stamp = StampedCommand {
            version: COMMAND_VERSION,
            at_unix_ms: 0,
            command,
        };
        apply(&mut state, local_status.applied_index + 1, &stamp)
    }

    /// Proposes `command`, or with `dry_run` only checks whether it would be accepted.
    pub(crate) async fn change(&self, command: Command, dry_run: bool) -> Result<(), OpError> {
        if dry_run {
            self.dry_run(command).map_err(ProposeError::Rejected)?;
        } else {
            self.propose(command).await?;
        }
        Ok(())
    }

    /// Waits at most `limit` for the request to end.
    pub async fn wait_for_outcome(&self, id: &RequestId, limit: Duration) -> WaitOutcome {
        let mut progress = self.watch(id.clone(), limit);
        while let Some(request) = progress.next().await {
            match request.step {
                Step::Ended(RequestOutcome::Done { text }) => return WaitOutcome::Done(text),
                Step::Ended(RequestOutcome::Failed { why }) => return WaitOutcome::Failed(why),
                Step::Accepted
                | Step::Prepare { .. }
                | Step::Drain { .. }
                | Step::Rolling { .. }
                | Step::Moving { .. } => {}
            }
        }
        WaitOutcome::Unknown
    }

    /// Follows the steps of a request until it ends or `limit` has passed.
    pub fn watch(&self, id: RequestId, limit: Duration) -> RequestProgress {
        let local_status = self.local_status.clone();
        RequestProgress {
            local_status,
            id,
            deadline: Instant::now() + limit,
            last: None,
        }
    }

    /// Returns the member that holds the currently granted epoch.
    pub fn holder(&self) -> Option<MemberName> {
        self.local_status()
            .state
            .granted()
            .map(|epoch_state| epoch_state.holder.clone())
    }
}

/// Yields the steps of one request as they appear in the local status.
pub struct RequestProgress {
    local_status: watch::Receiver<Arc<LocalStatus>>,
    id: RequestId,
    deadline: Instant,
    last: Option<Step>,
}

impl RequestProgress {
    /// Returns the request when its step changes, or `None` after it has ended, on timeout or at
    /// shutdown.
    pub async fn next(&mut self) -> Option<Request> {
        loop {
            if matches!(self.last, Some(Step::Ended(_))) {
                return None;
            }
            let state = Arc::clone(&self.local_status.borrow_and_update().state);
            if let Some(request) = state.requests.get(&self.id)
                && self.last.as_ref() != Some(&request.step)
            {
                self.last = Some(request.step.clone());
                return Some(request.clone());
            }
            tokio::time::timeout_at(self.deadline, self.local_status.changed())
                .await
                .ok()?
                .ok()?;
        }
    }
}

/// Generates a request id for a client that did not supply one.
pub fn new_request_id() -> RequestId {
    RequestId(format!("{:016x}", rand::random::<u64>()))
}

/// Validates the request id that a client supplied, or generates one if it is empty.
pub(crate) fn request_id(given: &str) -> Result<RequestId, OpError> {
    match given.len() {
        0 => Ok(new_request_id()),
        1..=64 => Ok(RequestId(given.to_owned())),
        _ => Err(OpError::invalid("request_id: longer than 64 bytes")),
    }
}
