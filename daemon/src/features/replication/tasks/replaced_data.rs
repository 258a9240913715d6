//! Removes a data directory that a clone has replaced, but only once the clone is in sync.

use std::time::Duration;

use cluster_core::base::check::CheckResult;
use cluster_core::base::finding::Code;
use cluster_core::features::replication::overwrite::{ReplacedData, replaced_data};
use tokio::time::Instant;

use crate::reconcile::background::BackgroundTasks;
use crate::sys::timers::interval;

const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// How long the clone must stream without interruption. One that merely connects does not last this
/// long.
const MIN_STREAMING_TIME: Duration = Duration::from_secs(10);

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
            if !self.is_redundant().await || in_sync_since.is_some_and(|(_, of)| of != copy) {
                (in_sync_since, is_clean) = (None, false);
                continue;
            }
            let (since, _) = *in_sync_since.get_or_insert_with(|| (Instant::now(), copy));
            if is_clean || since.elapsed() < MIN_STREAMING_TIME {
                continue;
            }
            // The replacement of a corrupt copy must also pass a scrub.
            let health = self.findings.health();
            if health.is_corrupt() || health.failover.missing_volume.is_some() {
                continue;
            }
            match self.postgres.discard_old(copy).await {
                Ok(has_removed) => {
                    let postgres = self.postgres.clone();
                    let forgotten = self.durable.change(move |record| {
                        record.replaced_at.take_if(|_| postgres.swaps() == copy);
                    });
                    is_clean = forgotten.await.is_ok();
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

    /// Asks the core, and reports a replaced directory that only an operator may delete.
    async fn is_redundant(&self) -> bool {
        let replaced_at = self.durable.get().replaced_at;
        let verdict = replaced_data(
            &self.state.borrow().state,
            &self.postgres_status.borrow(),
            replaced_at,
        );
        let kept = match verdict {
            ReplacedData::Needed => return false,
            ReplacedData::Redundant => Vec::new(),
            ReplacedData::LastCopy => match self.postgres.data().replaced_paths().await {
                Ok(paths) => paths,
                Err(_) => return false,
            },
        };
        let check = (!kept.is_empty()).then(|| {
            let paths: Vec<_> = kept.iter().map(|path| path.display().to_string()).collect();
            CheckResult::failed(
                "the data that a clone replaced may have commits that the primary lacks",
                format!(
                    "copy any missing rows from it, then delete {}",
                    paths.join(", ")
                ),
            )
        });
        self.findings.set_check(Code::ReplacedData, check);
        kept.is_empty()
    }
}
