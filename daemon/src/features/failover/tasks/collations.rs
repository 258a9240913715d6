//! Compares this host's collation versions with those of the data, and remembers those of the primary.

use std::time::Duration;

use cluster_core::PostgresStatus;
use cluster_core::base::check::CheckResult;
use cluster_core::base::collations::{CollationFacts, Mismatch};
use cluster_core::base::finding::Code;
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

fn is_open_primary(status: &PostgresStatus) -> bool {
    matches!(status, PostgresStatus::Primary(primary) if primary.is_open)
}

impl BackgroundTasks {
    /// On a primary that accepts writes, makes its mismatches apply to every copy of the data.
    pub(super) async fn record_mixed_order(&self, mismatches: &[Mismatch]) {
        let accepts_writes = is_open_primary(&self.postgres_status.borrow());
        if accepts_writes
            && !self.is_primary_moving()
            && let Err(error) = self
                .postgres
                .sessions()
                .record_mixed_order(mismatches)
                .await
        {
            tracing::warn!(%error, "could not record the primary's collation versions in the catalog");
        }
    }

    /// Reads the stored versions of the primary. The member's first report depends on them.
    pub(crate) fn load_collations_of_primary(&self) {
        let stored = self.postgres.state_dir().collations_of_primary();
        self.findings
            .edit_collation_facts(|it| it.of_primary = stored);
    }

    /// Records a part of the comparison. Without a result, a pass expires and a failure ends at once.
    pub(super) fn record_collations(&self, edit: impl FnOnce(&mut CollationFacts)) {
        let before = self.findings.collation_facts().check();
        self.findings.edit_collation_facts(edit);
        match (self.findings.collation_facts().check(), before) {
            (Some(result), _) => self
                .findings
                .set_check(Code::CollationVersions, Some(result)),
            (None, Some(CheckResult::Failed(_))) => {
                self.findings.forget_check(Code::CollationVersions)
            }
            (None, _) => {}
        }
    }

    /// Compares the databases' defaults, at once after every start of the server. A failure stays while
    /// the server is down.
    pub(crate) async fn watch_own_collations(mut self) {
        self.findings
            .require_check(Code::CollationVersions, QUERY_INTERVAL);
        let phase = |it: &PostgresStatus| (role(it), is_down(it), is_open_primary(it));
        loop {
            let began @ (running, is_down, _) = phase(&self.postgres_status.borrow());
            let mut delay = QUERY_INTERVAL;
            if is_down {
                self.findings.set_collations(None);
                self.findings.edit_collation_facts(|it| it.defaults = None);
            } else if running.is_some() {
                match self.postgres.sessions().collations().await {
                    Ok((versions, mismatches)) => {
                        self.record_mixed_order(&mismatches).await;
                        self.findings.set_collations(Some(versions));
                        self.record_collations(|it| it.defaults = Some(mismatches));
                    }
                    Err(error) => {
                        tracing::debug!(%error, "could not query the collation versions");
                        if self.findings.lock().health.failover.collations.is_none() {
                            delay = RETRY_DELAY;
                        }
                    }
                }
            }
            let has_changed = |status: &PostgresStatus| phase(status) != began;
            let changed = self.postgres_status.wait_for(has_changed);
            if let Ok(Err(_closed)) = timeout(delay, changed).await {
                return;
            }
        }
    }

    /// Stores the versions that the primary reports.
    pub(crate) async fn watch_collations_of_primary(mut self) {
        while self.merged.changed().await.is_ok() {
            let known = self.findings.collation_facts();
            let (applied, reports) = (self.state.borrow().clone(), self.merged.borrow().clone());
            let latest = updated_collations(known.of_primary.as_ref(), &applied.state, &reports);
            let Some(latest) = latest else {
                continue;
            };
            let state_dir = self.postgres.state_dir();
            if let Err(error) = state_dir.store_collations_of_primary(&latest) {
                tracing::warn!(%error, "could not store the primary's collation versions");
            }
            self.findings
                .edit_collation_facts(|it| it.of_primary = Some(latest));
        }
    }
}
