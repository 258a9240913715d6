//! What clones have replaced is removed once the new copy is in sync, and not before [D10].

use std::time::Duration;

use cluster_core::model::PostgresStatus;
use cluster_core::model::postgres::Standby;
use tokio::time::Instant;

use crate::coalesced::interval;

use super::probes::Chores;

const LOOK_EVERY: Duration = Duration::from_secs(2);
/// The new copy is proven when it has streamed without a break for so long. Judgement: one that only connects does not.
const PROVEN_AFTER: Duration = Duration::from_secs(10);
/// In sync: it has all but this of what its upstream has. Unit: bytes, one WAL segment.
const IN_SYNC: u64 = 16 << 20;

impl Chores {
    pub(super) async fn discard_replaced(self) {
        let mut tick = interval(LOOK_EVERY);
        // Since when, and of which copy: while one is made the old server goes on streaming.
        let mut good = None;
        let mut is_clean = false;
        loop {
            tick.tick().await;
            let copy = self.postgres.swaps();
            if !self.is_in_sync() || good.is_some_and(|(_, of)| of != copy) {
                (good, is_clean) = (None, false);
                continue;
            }
            let (since, _) = *good.get_or_insert_with(|| (Instant::now(), copy));
            if is_clean || since.elapsed() < PROVEN_AFTER {
                continue;
            }
            // The replacement of a corrupt copy must also pass a scrub.
            if self.findings.health().is_corrupt() {
                continue;
            }
            match self.postgres.discard_old(copy).await {
                Ok(any) => {
                    is_clean = true;
                    if any {
                        tracing::info!("the new copy is in sync; the one it replaced is removed");
                    }
                }
                Err(error) => {
                    tracing::warn!(%error, "a replaced copy could not be removed");
                    good = None;
                }
            }
        }
    }

    /// While a restore can be undone nothing is given up.
    fn is_in_sync(&self) -> bool {
        let state = &self.state.borrow().state;
        if state.restore.as_ref().is_some_and(|it| it.is_open()) {
            return false;
        }
        match &*self.seen.borrow() {
            PostgresStatus::Standby(standby) => streams(standby),
            PostgresStatus::Primary(_) => self.serving_epoch().is_some(),
            _ => false,
        }
    }
}

fn streams(standby: &Standby) -> bool {
    let receiver = standby.receiver.as_ref().filter(|it| it.is_streaming);
    receiver.is_some_and(|it| it.flushed.bytes_behind(it.latest_end) < IN_SYNC)
}
