//! Write probes and free space of the data and WAL volumes.

use tokio::time::timeout;

use crate::sys::timers::interval;

use super::{BackgroundTasks, PROBE_INTERVAL, PROBE_STUCK_AFTER, disk_space};

/// A volume with fewer free bytes counts as full: two WAL segments of a new cluster.
const FULL_VOLUME_BYTES: u64 = 8 << 20;

impl BackgroundTasks {
    pub(super) async fn probe_volumes(self) {
        let mut tick = interval(PROBE_INTERVAL);
        loop {
            tick.tick().await;
            let outcome = self.postgres.probe_volumes(self.probe_timeout()).await;
            let free = self.free_bytes().await;
            let mut found = self.findings.lock();
            found.free_bytes = free;
            match outcome {
                Ok(took) => {
                    // The probe overwrites an existing block, which succeeds on a full volume where
                    // PostgreSQL could not extend a file.
                    let data = match free {
                        Some(free) if free < FULL_VOLUME_BYTES => {
                            Err(format!("only {free} bytes are free"))
                        }
                        Some(_) | None => Ok(took.data),
                    };
                    found.data.record("data volume", data);
                    found.wal.record("WAL volume", Ok::<_, String>(took.wal));
                }
                Err(error) => {
                    let text = error.to_string();
                    found.data.record("data volume", Err(text.clone()));
                    found.wal.record("WAL volume", Err(text));
                }
            }
        }
    }

    /// Runs on a blocking thread with a timeout, so that a hung volume does not stall the member
    /// loop.
    async fn free_bytes(&self) -> Option<u64> {
        let data_dir = self.postgres.options().data_dir.clone();
        let task = tokio::task::spawn_blocking(move || free_bytes(&data_dir));
        timeout(PROBE_STUCK_AFTER, task).await.ok()?.ok()?
    }
}

/// Bytes available to an unprivileged user on the volume of `path`.
fn free_bytes(path: &std::path::Path) -> Option<u64> {
    disk_space(path).map(|space| space.free)
}
