//! What the leader loop keeps for its tasks and its log. The core has what decisions need.

use cluster_core::Reason;
use cluster_core::base::lease::LeaderVote;
use cluster_core::cluster::leader_memory::LeaderMemory;
use tokio::task::JoinHandle;

use crate::features::failover::outage::OutageTimer;
use crate::peer::messages::VerdictLine;

/// State kept for the duration of one leadership.
#[derive(Default)]
pub(super) struct LoopState {
    pub(super) core: LeaderMemory,
    pub(super) vote: Option<LeaderVote>,
    pub(super) replacing: Option<JoinHandle<()>>,
    pub(crate) verdict: Option<VerdictLine>,
    /// The text of the verdict that was logged when it was published and is not yet acted on.
    pub(super) logged_verdict: Option<String>,
    pub(crate) outage: OutageTimer,
}

impl LoopState {
    /// Logs a decision that is about to be executed, unless it was logged when it was published.
    /// The two can differ: a more urgent wait is published in place of an action.
    pub(super) fn log_action(&mut self, rule: &str, reason: &Reason) {
        let text = reason.to_string();
        if self
            .logged_verdict
            .take_if(|logged| *logged == text)
            .is_none()
        {
            tracing::info!(rule, reason = reason.code(), "{text}");
        }
    }
}
