//! Write probes and free space of the data and WAL volumes.

use cluster_core::base::finding::Code;
use cluster_host::disk_space::FreeSpace;
use cluster_host::error_chain;
use cluster_postgres::Probed;
use tokio::time::timeout;

use super::{BackgroundTasks, PROBE_INTERVAL, PROBE_STUCK_AFTER};
use crate::sys::timers::interval;

/// A volume with fewer free bytes counts as full: two WAL segments of a new cluster.
const FULL_VOLUME_BYTES: u64 = 8 << 20;

impl BackgroundTasks {
    pub(super) async fn probe_volumes(self, probed: Probed) {
        // The core judges the probes. This only reveals a first one that never returns.
        if matches!(probed, Probed::Data) {
            self.findings
                .require_check(Code::DataVolume, PROBE_INTERVAL);
        }
        let mut tick = interval(PROBE_INTERVAL);
        loop {
            tick.tick().await;
            let progress = || self.findings.lock().probes.note_progress(probed);
            let outcome = self.postgres.volumes().probe(probed, progress).await;
            match (
                probed,
                outcome.map_err(|error| error_chain(&error)).transpose(),
            ) {
                (_, None) => self.findings.lock().probes.separate_wal = None,
                (Probed::Wal, Some(outcome)) => {
                    let probes = &mut self.findings.lock().probes;
                    probes
                        .separate_wal
                        .get_or_insert_default()
                        .record("WAL volume", outcome);
                }
                (Probed::Data, Some(outcome)) => {
                    let free = self.free_bytes().await;
                    // The probe's block can fit on a volume where PostgreSQL could not extend a file.
                    let outcome = match free {
                        Some(free) if free < FULL_VOLUME_BYTES => {
                            Err(format!("only {free} bytes are free"))
                        }
                        Some(_) | None => outcome,
                    };
                    self.findings.set_check(Code::DataVolume, None);
                    let mut found = self.findings.lock();
                    found.health.failover.free_bytes = free;
                    found.probes.data.record("data volume", outcome);
                }
            }
        }
    }

    /// Runs on a blocking thread with a timeout, so that a hung volume does not stall the member
    /// loop.
    async fn free_bytes(&self) -> Option<u64> {
        let data_dir = self.postgres.options().data_dir.clone();
        let task = tokio::task::spawn_blocking(move || FreeSpace::of(&data_dir));
        let measured = timeout(PROBE_STUCK_AFTER, task).await.ok()?.ok()?;
        Some(measured.ok()?.bytes)
    }
}
