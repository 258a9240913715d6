//! Uploads WAL files ahead of PostgreSQL's archiver, which requests them one at a time.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;

use cluster_backup::format::lineage::{Segment, SegmentSize};
use cluster_backup::format::names::WalName;
use cluster_backup::wal::archive::IN_FLIGHT;
use cluster_backup::{Error, Put, Repository, wal};
use cluster_core::Epoch;
use cluster_host::error_chain;
use parking_lot::Mutex;

use tokio::task::JoinHandle;

/// Uploads WAL files for one database and epoch.
#[derive(Clone)]
pub(crate) struct Uploader {
    pub repository: Repository,
    pub database: u64,
    pub epoch: Epoch,
    /// `pg_wal`.
    pub directory: Arc<Path>,
}

impl Uploader {
    /// Uploads one file.
    pub async fn send(&self, name: &WalName) -> Result<Put, Error> {
        let path = self.directory.join(name.as_str());
        // Only pgBackRest's own restores need a placeholder, and it must not replace a real file.
        if cluster_backup::local::history_file::is_placeholder(&path)
            && (self.repository.stanza().is_none()
                || wal::find(&self.repository, self.database, name)
                    .await?
                    .is_some())
        {
            return Ok(Put::AlreadyExists);
        }
        let pushed = wal::push(&self.repository, self.database, self.epoch, name, &path).await?;
        tracing::debug!(
            name = name.as_str(),
            is_new = matches!(pushed, Put::Stored),
            "archived a WAL file"
        );
        Ok(pushed)
    }
}

/// The files already uploaded or in progress.
pub(crate) struct Backlog {
    database: Option<u64>,
    in_progress: BTreeMap<WalName, JoinHandle<()>>,
    sent: Arc<Mutex<BTreeSet<WalName>>>,
}

impl Backlog {
    pub fn new() -> Backlog {
        Backlog {
            database: None,
            in_progress: BTreeMap::new(),
            sent: Arc::default(),
        }
    }

    /// Forgets the files of another database.
    pub fn switch_to(&mut self, database: u64) {
        if self.database.replace(database) != Some(database) {
            self.in_progress.values().for_each(JoinHandle::abort);
            (self.in_progress, self.sent) = Default::default();
        }
    }

    /// Starts uploading the history file of this segment's timeline and the segments waiting behind
    /// it.
    pub fn upload_ahead_of(&mut self, name: &WalName, uploader: &Uploader) {
        self.in_progress.retain(|_, task| !task.is_finished());
        let mut next = Vec::from_iter(history_of(name, &uploader.directory));
        next.extend(waiting(name, &uploader.directory).unwrap_or_default());
        next.retain(|file| {
            !self.in_progress.contains_key(file) && !self.sent.lock().contains(file)
        });

        for name in next {
            let (uploader, sent) = (uploader.clone(), self.sent.clone());
            let file_name = name.clone();
            let task = tokio::spawn(async move {
                match uploader.send(&file_name).await {
                    Ok(_) => drop(sent.lock().insert(file_name)),
                    // PostgreSQL requests the file later, and the error is reported then.
                    Err(error) => tracing::debug!(
                        name = file_name.as_str(),
                        why = error_chain(&error),
                        "could not archive a WAL file in advance"
                    ),
                }
            });
            self.in_progress.insert(name, task);
        }
    }

    /// Waits for an upload of this segment's timeline history, without which recovery cannot reach
    /// the segment.
    pub async fn finish_history_of(&mut self, name: &WalName, uploader: &Uploader) {
        let history = history_of(name, &uploader.directory);
        if let Some(task) = history.and_then(|file| self.in_progress.remove(&file)) {
            let _ = task.await;
        }
    }

    /// Remembers an uploaded file that PostgreSQL will request again.
    pub fn record_sent(&self, name: WalName) {
        self.sent.lock().insert(name);
    }

    /// Whether the file is already uploaded; waits if it is in progress.
    pub async fn has_sent(&mut self, name: &WalName) -> bool {
        if let Some(task) = self.in_progress.remove(name) {
            let _ = task.await;
        }
        self.sent.lock().remove(name)
    }
}

/// The history file of a segment's timeline. It is uploaded again by each daemon process, because
/// the repository may have changed since PostgreSQL archived it.
fn history_of(name: &WalName, directory: &Path) -> Option<WalName> {
    let history = WalName::parse(&name.timeline().history_file()).ok()?;
    let exists = directory.join(history.as_str()).is_file();
    (name.is_segment() && exists).then_some(history)
}

/// The segments ready for archiving after `name`, oldest first. Their names are computed, because
/// `archive_status` may have a hundred thousand entries.
fn waiting(name: &WalName, directory: &Path) -> Option<Vec<WalName>> {
    let size = SegmentSize::new(directory.join(name.as_str()).metadata().ok()?.len())?;
    let Segment { timeline, number } = size.segment(name)?;
    let ready = (number + 1..number + IN_FLIGHT)
        .map(|number| size.name(Segment { timeline, number }))
        .filter(|next| {
            directory
                .join(format!("archive_status/{next}.ready"))
                .exists()
        });
    Some(ready.flat_map(|next| WalName::parse(&next)).collect())
}
