//! Sends cluster events from the Raft leader to external HTTP endpoints, in order and at least once.
//!
//! The replicated history holds the events, and a position per webhook marks those that are still
//! to be sent. Each endpoint has its own task, so a slow one does not delay the others.

mod endpoint;
mod isolation;
pub mod payload;
mod positions;
mod queue;
mod supervisor;
mod worker;

use std::path::Path;
use std::sync::Arc;

use tokio::sync::watch;

use crate::config::WebhookConfig;
use crate::config::shared::SharedSecrets;
use crate::features::status::job_store::JobStore;
use crate::reconcile::local_status::{LocalStatus, Propose, WebhookStats};
use crate::sys::tasks::auxiliary;
use supervisor::Supervisor;

pub(crate) use endpoint::{check_client, send_test};
pub(crate) use supervisor::{LACKS_SECRET, resolve};

/// Starts the tasks that send events to each webhook while this member is the Raft leader, and
/// those that record how far they have come. `hooks` are those of the configuration file. Delivery
/// statistics are published to `stats`.
pub fn start(
    hooks: &[WebhookConfig],
    secrets: &SharedSecrets,
    state_dir: &Path,
    status: &watch::Receiver<Arc<LocalStatus>>,
    proposer: Arc<dyn Propose>,
    stats: &watch::Sender<Vec<WebhookStats>>,
    jobs: &JobStore,
) {
    let supervisor = Supervisor {
        in_file: hooks.to_vec(),
        secrets: secrets.clone(),
        status: status.clone(),
        // Also without webhooks, to forget the positions of removed ones.
        positions: positions::start(hooks, state_dir, status.clone(), proposer),
        stats: stats.clone(),
        jobs: jobs.clone(),
        running: Arc::default(),
    };
    // The member's first report must already have their jobs.
    let state = Arc::clone(&status.borrow().state);
    supervisor.update(&state);
    tokio::spawn(auxiliary("webhooks", supervisor, Supervisor::run));
}
