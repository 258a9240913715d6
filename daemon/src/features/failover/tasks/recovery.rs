//! Reports the progress of a server that is starting, so that the leader keeps waiting for it.

use cluster_core::PostgresStatus;

use crate::reconcile::background::BackgroundTasks;

impl BackgroundTasks {
    pub(crate) async fn watch_recovery(mut self) {
        let is_starting = |it: &PostgresStatus| matches!(it, PostgresStatus::Starting { .. });
        let status = &mut self.postgres_status;
        while status.wait_for(is_starting).await.is_ok() {
            let started = async { status.wait_for(|it| !is_starting(it)).await.is_ok() };
            if !self.postgres.watch_progress(None, started).await {
                return;
            }
        }
    }
}
