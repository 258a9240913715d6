//! Measures the progress of work that runs on several threads.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

pub use cluster_core::base::progress::Progress;
use cluster_host::clock::millis;
use tokio::time::Instant;

/// A byte counter that its clones share.
#[derive(Clone, Debug, Default)]
pub struct Meter(Arc<Mutex<Counts>>);

#[derive(Debug, Default)]
struct Counts {
    began: Option<Instant>,
    total: Option<u64>,
    added: u64,
    skipped: u64,
}

impl Meter {
    /// Sets the expected number of bytes.
    pub fn set_total(&self, bytes: u64) {
        let mut counts = self.0.lock();
        counts.began.get_or_insert_with(Instant::now);
        counts.total = Some(bytes);
    }

    /// Counts bytes that were just processed.
    pub fn add(&self, bytes: u64) {
        let mut counts = self.0.lock();
        counts.began.get_or_insert_with(Instant::now);
        counts.added += bytes;
    }

    /// Counts bytes that needed no work, and so say nothing about the rate.
    pub fn skip(&self, bytes: u64) {
        self.0.lock().skipped += bytes;
    }

    /// The current state.
    pub fn progress(&self) -> Progress {
        let counts = self.0.lock();
        let elapsed_ms = counts.began.map_or(0, |began| millis(began.elapsed()));
        Progress {
            bytes: counts.added + counts.skipped,
            total: counts.total,
            bytes_per_second: counts.added.saturating_mul(1000).checked_div(elapsed_ms),
        }
    }

    /// Runs `work`, and calls `show` at intervals meanwhile.
    pub fn report<T>(
        &self,
        every: Duration,
        mut show: impl FnMut(Progress),
        work: impl Future<Output = T>,
    ) -> impl Future<Output = T> {
        let mut work = Box::pin(work);
        async move {
            loop {
                match tokio::time::timeout(every, &mut work).await {
                    Ok(outcome) => return outcome,
                    Err(_) => show(self.progress()),
                }
            }
        }
    }
}
