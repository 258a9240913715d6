//! Keeps reconnecting clients from starving a role change of CPU time. Each of their attempts forks
//! a backend, which competes with the processes that they are waiting for.

use std::sync::Arc;
use std::time::Duration;

use cluster_core::ClusterState;
use cluster_postgres::Examined;
use tokio::time::{Instant, sleep};

use crate::reconcile::background::BackgroundTasks;

/// How often new WAL receivers and senders are looked for while the standbys attach.
const POLL_INTERVAL: Duration = Duration::from_millis(3);

/// The priority is restored when a role change has made no progress for this long, because it then
/// waits for something other than CPU time.
const STEP_LIMIT: Duration = Duration::from_secs(5);

impl BackgroundTasks {
    pub(crate) async fn prioritize_role_changes(mut self) {
        // An earlier daemon process may have raised the priority.
        let mut raised = Some(Examined::default());
        let mut changed_at = Instant::now();
        loop {
            let state = Arc::clone(&self.state.borrow_and_update().state);
            let left = STEP_LIMIT.saturating_sub(changed_at.elapsed());
            let mut delay = None;
            if is_changing_primary(&state) && !left.is_zero() {
                let examined = raised.get_or_insert_default();
                let is_running = self
                    .postgres
                    .postmaster()
                    .raise_replication_priority(examined)
                    .await;
                let is_polling = is_running.unwrap_or(false) && are_standbys_attaching(&state);
                delay = Some(if is_polling { POLL_INTERVAL } else { left });
            } else if raised.is_some() {
                match self
                    .postgres
                    .postmaster()
                    .restore_replication_priority()
                    .await
                {
                    Ok(()) => raised = None,
                    Err(_) => delay = Some(STEP_LIMIT),
                }
            }
            tokio::select! {
                changed = self.state.changed() => match changed {
                    Ok(()) => changed_at = Instant::now(),
                    Err(_closed) => return,
                },
                () = sleep(delay.unwrap_or_default()), if delay.is_some() => {}
            }
        }
    }
}

/// Whether the primary is about to be replaced, or its successor is not activated yet.
fn is_changing_primary(state: &ClusterState) -> bool {
    let has_source = match state.granted() {
        Some(epoch_state) => epoch_state.is_activated,
        None => state.settings.standby_cluster.is_some(),
    };
    !has_source || state.moving_request().is_some()
}

fn are_standbys_attaching(state: &ClusterState) -> bool {
    let promoted = state.followable();
    promoted.is_some_and(|epoch_state| !epoch_state.is_activated)
}
