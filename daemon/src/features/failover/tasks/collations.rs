//! Tracks the collation versions of this host and of the primary. A host that sorts text differently
//! must not be promoted.

use std::time::Duration;

use cluster_core::PostgresStatus;
use cluster_core::features::failover::eligibility::updated_collations;
use tokio::time::timeout;

use crate::features::settings::tasks::parameters::role;
use crate::reconcile::background::BackgroundTasks;

/// Interval for finding the locales of new databases.
const QUERY_INTERVAL: Duration = Duration::from_secs(5);
/// Shorter, because a member whose versions are unknown may not be promoted.
const RETRY_DELAY: Duration = Duration::from_millis(500);

/// Whether the next server to answer is a new one, which may load other libraries.
fn is_down(status: &PostgresStatus) -> bool {
    use cluster_core::PostgresStatus::{Empty, Starting, Stopped, Stopping};
    matches!(status, Empty | Stopped(_) | Starting { .. } | Stopping)
}

impl BackgroundTasks {
    /// Reads the stored versions of the primary. The member's first report depends on them.
    pub(crate) fn load_collations_of_primary(&self) {
        let stored = self.postgres.state_dir().collations_of_primary();
        self.findings.set_collations_of_primary(stored);
    }

    /// Queries the local versions, at once after every start of the server.
    pub(crate) async fn watch_own_collations(mut self) {
        let phase = |status: &PostgresStatus| (role(status), is_down(status));
        loop {
            let (running, is_down) = phase(&self.postgres_status.borrow());
            let mut delay = QUERY_INTERVAL;
            if is_down {
                self.findings.set_collations(None);
            } else if running.is_some() {
                match self.postgres.sessions().collations().await {
                    Ok(found) => self.findings.set_collations(Some(found)),
                    Err(error) => {
                        tracing::debug!(%error, "could not query the collation versions");
                        if self.findings.lock().health.failover.collations.is_none() {
                            delay = RETRY_DELAY;
                        }
                    }
                }
            }
            let has_changed = |status: &PostgresStatus| phase(status) != (running, is_down);
            let changed = self.postgres_status.wait_for(has_changed);
            if let Ok(Err(_closed)) = timeout(delay, changed).await {
                return;
            }
        }
    }

    /// Stores the versions that the primary reports.
    pub(crate) async fn watch_collations_of_primary(mut self) {
        while self.merged.changed().await.is_ok() {
            let known = self.findings.collations_of_primary();
            let (applied, reports) = (self.state.borrow().clone(), self.merged.borrow().clone());
            let latest = updated_collations(known.as_ref(), &applied.state, &reports);
            let Some(latest) = latest else {
                continue;
            };
            let state_dir = self.postgres.state_dir();
            if let Err(error) = state_dir.store_collations_of_primary(&latest) {
                tracing::warn!(%error, "could not store the primary's collation versions");
            }
            self.findings.set_collations_of_primary(Some(latest));
        }
    }
}
