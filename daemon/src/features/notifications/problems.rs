//! On the Raft leader: records the start and the end of lasting problems in the history, from
//! which the webhooks are served.

use std::sync::Arc;
use std::time::Duration;

use cluster_core::features::notifications::commands::WebhooksCommand;
use cluster_core::features::security::commands::SecurityCommand;
use cluster_core::features::status::findings::lasting::Tracker;
use tokio::sync::watch;
use tokio::time::sleep;

use crate::features::status::summary;
use crate::fencing::lease::LeaseView;
use crate::reconcile::local_status::{LocalStatus, Propose};

const INTERVAL: Duration = Duration::from_secs(2);

/// The task that records problems.
#[derive(Clone)]
pub struct ProblemRecorder {
    /// The latest status.
    pub status: watch::Receiver<Arc<LocalStatus>>,
    /// This member's lease.
    pub lease: Arc<dyn LeaseView>,
    /// Proposes the records.
    pub proposer: Arc<dyn Propose>,
}

impl ProblemRecorder {
    /// Runs until the runtime ends.
    pub async fn run(self) {
        let mut tracker = Tracker::default();
        loop {
            sleep(INTERVAL).await;
            if let Some(command) = self.next(&mut tracker)
                && let Err(error) = self
                    .proposer
                    .propose(SecurityCommand::Webhooks(command).into())
                    .await
            {
                tracing::debug!(%error, "could not record the lasting problems");
            }
        }
    }

    fn next(&self, tracker: &mut Tracker) -> Option<WebhooksCommand> {
        let local = Arc::clone(&self.status.borrow());
        let is_wanted =
            !local.webhooks.is_empty() || !local.state.security.webhooks.problems.is_empty();
        if !is_wanted || local.state.last_primary.is_some() || local.state.is_stopped() {
            *tracker = Tracker::default();
            return None;
        }
        let now = self.lease.now();
        let evidence = summary::evidence(&local, &*self.lease, now);
        // Without a quorum, a record would be applied only after its problem has ended.
        if evidence.has_joined && !evidence.has_quorum {
            return None;
        }
        let (verdict, routine) = summary::judge(&local, now, &evidence);
        // Every member keeps the timers, so that changes of leader cannot postpone a report.
        let command = tracker.observe(&verdict.diagnosis, &routine, INTERVAL);
        command.filter(|_| local.raft.is_ready_leader)
    }
}
