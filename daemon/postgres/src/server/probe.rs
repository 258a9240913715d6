//! Health probes: checks that the volumes accept durable writes, and that a commit succeeds. No user
//! data is written.

use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use cluster_backup::local::layout::Part;
use cluster_host::block_device::completed_writes;
use cluster_host::installation::VERSION_FILE;
use tokio::time::{Instant, timeout};

use crate::session::Session;
use crate::{Error, Sessions, Volumes, durable_file, limits, sql};

/// The volumes that one probe writes to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Probed {
    /// Those of the data directory and the tablespaces.
    Data,
    /// That of `pg_wal`.
    Wal,
}

/// The prefix excludes it from base backups, and PostgreSQL ignores it.
const DATA_FILE: &str = "pgsql_tmp_clusterd_probe";
/// Base backups skip `pg_wal`, and PostgreSQL ignores files in it that are not segments.
const WAL_FILE: &str = "clusterd_probe";

/// How often the device is checked for progress while a probe waits for it.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(250);

impl Volumes {
    /// Writes and syncs one block on each volume, and returns the duration; `None` if WAL has no volume
    /// of its own. There is no timeout, because a write cannot be cancelled. `progress` is called
    /// whenever the storage turns out to be slow but working.
    pub async fn probe(
        &self,
        probed: Probed,
        progress: impl Fn(),
    ) -> Result<Option<Duration>, Error> {
        let begin = Instant::now();
        let device = Arc::new(AtomicU64::new(0));
        let (volumes, current) = (self.clone(), Arc::clone(&device));
        let mut writing = std::pin::pin!(durable_file::blocking(move || {
            let files = volumes.probe_files(probed);
            for (index, file) in files.iter().enumerate() {
                current.store(
                    file.parent().and_then(device_of).unwrap_or(0),
                    Ordering::Relaxed,
                );
                match volumes.write_block(file) {
                    // A full or dropped tablespace concerns only its tables, and replicates.
                    Err(error)
                        if index > 0
                            && matches!(
                                error.kind(),
                                io::ErrorKind::StorageFull | io::ErrorKind::NotFound
                            ) => {}
                    written => written.map_err(Error::file("write", file))?,
                }
            }
            Ok::<_, Error>(!files.is_empty())
        }));
        let mut completed = None;
        let has_written = loop {
            if let Ok(written) = timeout(SAMPLE_INTERVAL, &mut writing).await {
                break written??;
            }
            let before = std::mem::replace(
                &mut completed,
                completed_writes(device.load(Ordering::Relaxed)),
            );
            if before.is_some() && completed > before {
                progress();
            }
        };
        if begin.elapsed() >= SAMPLE_INTERVAL * 2 {
            progress();
        }
        Ok(has_written.then(|| begin.elapsed()))
    }

    /// One file on each volume, with those in tablespaces last.
    fn probe_files(&self, probed: Probed) -> Vec<PathBuf> {
        let wal = self.wal.path();
        match probed {
            // Before initdb, a probe file must not make the data directory look non-empty.
            Probed::Data if !self.data.join(VERSION_FILE).exists() => {
                vec![self.state_dir.join(WAL_FILE)]
            }
            Probed::Data => {
                // The check `volumes` reports an unreadable layout or a missing volume.
                let layout = self.data.layout();
                let tablespaces = layout.iter().flat_map(|layout| {
                    layout.volumes().into_iter().filter(|volume| {
                        matches!(volume.part, Part::Tablespace(_))
                            && layout.has_contents(volume).unwrap_or(false)
                    })
                });
                std::iter::once(self.data.join(DATA_FILE))
                    .chain(tablespaces.map(|volume| volume.path.join(DATA_FILE)))
                    .collect()
            }
            Probed::Wal
                if !wal.exists() || device_of(&wal) == device_of(&self.options.data_dir) =>
            {
                Vec::new()
            }
            Probed::Wal => vec![wal.join(WAL_FILE)],
        }
    }

    /// The file is created and removed every time, so that the probe fails on a full volume.
    fn write_block(&self, path: &Path) -> io::Result<()> {
        let mut file = OpenOptions::new()
            .write(true)
            .create(true)
            .truncate(true)
            .mode(0o600)
            .open(path)?;
        self.owner.chown(path)?;
        file.write_all(&[0_u8; 8192])?;
        file.sync_data()?;
        fs::remove_file(path)
    }
}

impl Sessions {
    /// On a primary, makes one commit that is flushed locally and waits for no standby.
    pub async fn probe_commit(&self, limit: Duration) -> Result<Duration, Error> {
        let begin = Instant::now();
        let session = match self.commit_session() {
            Some(session) => session,
            // A slow login must not count as a slow commit.
            None => match timeout(limits::PROMPT, self.connect_with(Duration::ZERO)).await {
                Ok(Ok(session)) => Arc::clone(self.commits.lock().insert(Arc::new(session))),
                Ok(Err(error)) if !error.is_refusal() => return Err(error),
                Ok(Err(_)) | Err(_) => self.shared().await?,
            },
        };
        let committed = session.query(limit, sql::COMMIT_PROBE, &[]).await;
        if committed.is_err() {
            *self.commits.lock() = None;
        }
        committed.map(|_| begin.elapsed())
    }

    /// The number of client connections, if they leave no slot for an ordinary role.
    pub async fn exhausting_connections(&self) -> Result<Option<i32>, Error> {
        let session = self.shared().await?;
        let row = session.query_one(limits::STATEMENT, sql::CONNECTIONS, &[]);
        let row = row.await?;
        let (available, used): (i32, i32) = (row.get(0), row.get(1));
        Ok((used >= available).then_some(used))
    }

    /// The session of the commit probe, if it is open and in a suitable database.
    pub(crate) fn commit_session(&self) -> Option<Arc<Session>> {
        let mut session = self.commits.lock();
        session.take_if(|session| session.is_closed() || self.databases.should_move(session));
        session.clone()
    }
}

fn device_of(path: &Path) -> Option<u64> {
    Some(path.metadata().ok()?.dev())
}
