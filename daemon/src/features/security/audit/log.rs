//! The handle through which requests are recorded.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use cluster_core::features::security::state::audit::{AuditOutcome, AuditRecord};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{Notify, watch};

use super::files::Files;
use super::spool::Spool;

/// How long a request waits for its record to reach the disk.
const FLUSH_TIMEOUT: Duration = Duration::from_millis(200);
/// How long a reader waits for the records of earlier requests to be replicated.
const REPLICATION_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a reader waits for the files.
const FILES_TIMEOUT: Duration = Duration::from_secs(10);

/// This member's audit log. The default value has no files and keeps its records in memory.
#[derive(Clone, Debug, Default)]
pub struct AuditLog {
    pub(super) shared: Arc<Shared>,
}

#[derive(Debug, Default)]
pub(super) struct Shared {
    pub(super) directory: Option<PathBuf>,
    spool: Mutex<Spool>,
    /// Counts the changes of the spool.
    pub(super) revision: watch::Sender<u64>,
    /// The latest revision whose write has ended, successfully or not.
    pub(super) attempted: watch::Sender<u64>,
    /// Notified when a refusal is counted.
    pub(super) refused: Notify,
    /// Held during I/O, so that a stalled disk blocks only one thread.
    files: Arc<tokio::sync::Mutex<Option<Files>>>,
}

impl AuditLog {
    /// Creates the log of the member with this state directory, without accessing the disk.
    pub fn new(state_dir: &Path) -> AuditLog {
        let directory = state_dir.join("audit");
        let files = Files::new(directory.clone());
        let shared = Shared {
            directory: Some(directory),
            files: Arc::new(tokio::sync::Mutex::new(Some(files))),
            ..Shared::default()
        };
        AuditLog {
            shared: Arc::new(shared),
        }
    }

    /// Starts the record of an authorized request.
    pub fn begin(&self, record: AuditRecord) -> PendingRecord {
        let pending = PendingRecord {
            log: self.clone(),
            record: Some(record),
        };
        pending.save();
        pending
    }

    /// Counts a refused request. This causes no I/O.
    pub fn refuse(&self, record: AuditRecord) {
        self.spool().refuse(AuditRecord {
            outcome: AuditOutcome::Refused,
            ..record
        });
        self.shared.refused.notify_one();
    }

    /// Waits briefly until the spool is on disk. A failing disk must not prevent a repair.
    pub async fn flush(&self) {
        if self.shared.directory.is_none() {
            return;
        }
        let revision = *self.shared.revision.borrow();
        let mut attempted = self.shared.attempted.subscribe();
        let written = attempted.wait_for(|attempted| *attempted >= revision);
        let _ = tokio::time::timeout(FLUSH_TIMEOUT, written).await;
    }

    /// Waits briefly until the changes that have ended on this member are in its replicated state,
    /// so that a read includes the caller's previous request.
    pub async fn await_replication(&self) {
        let mut revisions = self.shared.revision.subscribe();
        let replicated = revisions.wait_for(|_| !self.spool().has_changes());
        let _ = tokio::time::timeout(REPLICATION_TIMEOUT, replicated).await;
    }

    /// Saves the refusals that are still being counted. Called before the daemon stops.
    pub async fn close(&self) {
        if self.spool().has_open_window() {
            self.update(Spool::close_window);
        }
        self.flush().await;
    }

    /// The number of records that are not replicated yet.
    pub fn waiting(&self) -> u64 {
        self.spool().waiting()
    }

    /// The oldest records that are ready to be appended through Raft.
    pub fn next_batch(&self) -> Vec<AuditRecord> {
        self.spool().batch()
    }

    pub(super) fn spool(&self) -> MutexGuard<'_, Spool> {
        self.shared.spool.lock()
    }

    /// Changes the spool, and wakes the tasks that save and submit it.
    pub(super) fn update(&self, change: impl FnOnce(&mut Spool)) {
        change(&mut self.spool());
        self.shared.revision.send_modify(|revision| *revision += 1);
    }

    /// Runs `work` on a blocking thread.
    pub(super) async fn with_files<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut Files) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let files = Arc::clone(&self.shared.files);
        let working = async move {
            let mut files = files.lock_owned().await;
            let task = tokio::task::spawn_blocking(move || match files.as_mut() {
                Some(files) => work(files),
                None => Err(io::Error::other("this member has no audit directory")),
            });
            task.await.map_err(io::Error::other)?
        };
        let outcome = tokio::time::timeout(FILES_TIMEOUT, working).await;
        outcome.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
    }
}

/// The record of a request in progress. Dropping it queues the record as it is.
#[derive(Debug)]
pub struct PendingRecord {
    log: AuditLog,
    /// `None` once it has been queued or discarded.
    record: Option<AuditRecord>,
}

impl PendingRecord {
    /// Changes the record in memory.
    pub fn edit(&mut self, change: impl FnOnce(&mut AuditRecord)) {
        if let Some(record) = &mut self.record {
            change(record);
        }
    }

    /// Puts the record in the spool, where it is found if the daemon stops before the request ends.
    pub fn save(&self) {
        if let Some(record) = &self.record {
            self.log.update(|spool| spool.set_running(record.clone()));
        }
    }

    /// Queues the record. Later calls have no effect.
    pub fn finish(&mut self) {
        if let Some(record) = self.record.take() {
            self.log.update(|spool| {
                spool.remove_running(&record.id);
                spool.push(record);
            });
        }
    }

    /// Drops the record without queueing it.
    pub fn discard(mut self) {
        if let Some(record) = self.record.take() {
            self.log.update(|spool| spool.remove_running(&record.id));
        }
    }
}

impl Drop for PendingRecord {
    fn drop(&mut self) {
        self.finish();
    }
}
