//! Removes a data directory that a clone has replaced, but only once the clone is in sync.

use std::time::Duration;

use cluster_core::model::PostgresStatus;
use cluster_core::model::cluster::postgres::Standby;
use tokio::time::Instant;

use crate::sys::timers::interval;

use super::BackgroundTasks;

const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// How long the clone must stream without interruption. One that merely connects does not last this
/// long.
const MIN_STREAMING_TIME: Duration = Duration::from_secs(10);
/// A standby is in sync if it lags its upstream by fewer bytes than this: one WAL segment.
const MAX_LAG_BYTES: u64 = 16 << 20;

impl BackgroundTasks {
    pub(crate) async fn discard_replaced(self) {
        let mut tick = interval(CHECK_INTERVAL);
        // Since when which copy has been in sync. The old server keeps streaming while a clone is
        // made.
        let mut in_sync_since = None;
        let mut is_clean = false;
        loop {
            tick.tick().await;
            let copy = self.postgres.swaps();
            if !self.is_in_sync() || in_sync_since.is_some_and(|(_, of)| of != copy) {
                (in_sync_since, is_clean) = (None, false);
                continue;
            }
            let (since, _) = *in_sync_since.get_or_insert_with(|| (Instant::now(), copy));
            if is_clean || since.elapsed() < MIN_STREAMING_TIME {
                continue;
            }
            // The replacement of a corrupt copy must also pass a scrub.
            if self.findings.health().is_corrupt() {
                continue;
            }
            match self.postgres.discard_old(copy).await {
                Ok(has_removed) => {
                    is_clean = true;
                    if has_removed {
                        tracing::info!(
                            "the clone is in sync; removed the data directory that it replaced"
                        );
                    }
                }
                Err(error) => {
                    tracing::warn!(%error, "could not remove a replaced data directory");
                    in_sync_since = None;
                }
            }
        }
    }

    /// Always false while a restore can be undone, so that nothing is removed.
    fn is_in_sync(&self) -> bool {
        let state = &self.state.borrow().state;
        if state
            .restore
            .as_ref()
            .is_some_and(|restore| restore.is_open())
        {
            return false;
        }
        match &*self.postgres_status.borrow() {
            PostgresStatus::Standby(standby) => streams(standby),
            PostgresStatus::Primary(_) => self.serving_epoch().is_some(),
            _ => false,
        }
    }
}

fn streams(standby: &Standby) -> bool {
    let receiver = standby
        .receiver
        .as_ref()
        .filter(|receiver| receiver.is_streaming);
    receiver
        .is_some_and(|receiver| receiver.flushed.bytes_behind(receiver.latest_end) < MAX_LAG_BYTES)
}
