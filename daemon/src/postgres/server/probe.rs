//! Health probes: checks that the data volume and the WAL volume accept durable writes, and that a
//! commit succeeds.
//!
//! Each volume has at most one worker, so a hung disk blocks one thread and further probes fail
//! immediately. No user data is written.

use std::fs::OpenOptions;
use std::io::Write;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::time::{Instant, timeout};

use crate::postgres::{Error, Postgres, sql};

/// The duration of the latest probe write on each volume.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProbeLatencies {
    /// Write and fdatasync on the data volume.
    pub data: Duration,
    /// The same on the WAL volume; equal to `data` when it is the same volume.
    pub wal: Duration,
}

/// Which probes have a worker thread that has not returned yet.
#[derive(Default)]
pub(crate) struct Workers {
    data: Arc<AtomicBool>,
    wal: Arc<AtomicBool>,
    /// File access by `observe`.
    pub(crate) files: Arc<AtomicBool>,
}

/// The prefix excludes it from base backups, and PostgreSQL ignores it.
const DATA_FILE: &str = "pgsql_tmp_clusterd_probe";
/// Base backups skip `pg_wal`, and PostgreSQL ignores files in it that are not segments.
const WAL_FILE: &str = "clusterd_probe";

impl Postgres {
    /// Writes and syncs one block on the data volume and the WAL volume, concurrently.
    pub async fn probe_volumes(&self, limit: Duration) -> Result<ProbeLatencies, Error> {
        let wal_dir = self.data_path("pg_wal");
        let data_dir = &self.options().data_dir;
        let device = |path: &std::path::Path| path.metadata().map(|meta| meta.dev()).ok();
        let is_same_volume = device(data_dir) == device(&wal_dir);
        // Before initdb, a probe file must not make the data directory look non-empty.
        let data_file = if self.data_path("PG_VERSION").exists() {
            self.data_path(DATA_FILE)
        } else {
            self.state_path(WAL_FILE)
        };
        let is_same_volume = is_same_volume || !wal_dir.exists();
        let data = self.write_block("data volume", &self.inner.probes.data, data_file, limit);
        if is_same_volume {
            let data = data.await?;
            return Ok(ProbeLatencies { data, wal: data });
        }
        let wal = self.write_block(
            "WAL volume",
            &self.inner.probes.wal,
            wal_dir.join(WAL_FILE),
            limit,
        );
        let (data, wal) = tokio::join!(data, wal);
        Ok(ProbeLatencies {
            data: data?,
            wal: wal?,
        })
    }

    async fn write_block(
        &self,
        volume: &'static str,
        busy: &Arc<AtomicBool>,
        path: PathBuf,
        limit: Duration,
    ) -> Result<Duration, Error> {
        let failed = |why: String| Error::Probe { what: volume, why };
        if busy.swap(true, Ordering::AcqRel) {
            return Err(failed("an earlier write has not completed".to_owned()));
        }
        let begin = Instant::now();
        let busy = Arc::clone(busy);
        let owner = self.owner();
        let worker = tokio::task::spawn_blocking(move || {
            let write = || -> std::io::Result<()> {
                // Created and removed every time, so that the probe fails on a full volume.
                let mut file = OpenOptions::new()
                    .write(true)
                    .create(true)
                    .truncate(true)
                    .mode(0o600)
                    .open(&path)?;
                owner.chown(&path)?;
                file.write_all(&[0_u8; 8192])?;
                file.sync_data()?;
                std::fs::remove_file(&path)
            };
            let written = write();
            busy.store(false, Ordering::Release);
            written
        });
        match timeout(limit, worker).await {
            Err(_) => Err(failed(format!(
                "the write did not complete within {limit:?}"
            ))),
            Ok(Err(error)) => Err(failed(error.to_string())),
            Ok(Ok(Err(error))) => Err(failed(error.to_string())),
            Ok(Ok(Ok(()))) => Ok(begin.elapsed()),
        }
    }

    /// On a primary, makes one commit that is flushed locally and waits for no standby.
    pub async fn probe_commit(&self, limit: Duration) -> Result<Duration, Error> {
        let begin = Instant::now();
        let commit = async {
            let session = self.session().await?;
            session.query(limit, sql::COMMIT_PROBE, &[]).await
        };
        match timeout(limit, commit).await {
            Ok(Ok(_)) => Ok(begin.elapsed()),
            Ok(Err(error)) if error.is_refusal() => Err(error),
            Ok(Err(error)) => Err(Error::Probe {
                what: "commit",
                why: error.server_message(),
            }),
            Err(_) => Err(Error::Probe {
                what: "commit",
                why: format!("the commit did not complete within {limit:?}"),
            }),
        }
    }
}
