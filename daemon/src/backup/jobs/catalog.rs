//! Records the list of backups in the replicated catalog: those taken here and those found by an
//! audit. This lets `clusterctl backup list` work when the repository is write-only or unreachable.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use cluster_core::change::Command;
use cluster_core::model::backup::catalog::{BACKUPS_KEPT, CataloguedBackup};
use cluster_host::error_chain;
use tokio::sync::{Notify, watch};

use crate::status::model::{LocalStatus, Propose};

/// Delay before retrying a failed update.
const RETRY_DELAY: Duration = Duration::from_secs(5);

/// The most backups in one command, so that it fits in a Raft entry even with long chains.
const BACKUPS_PER_COMMAND: usize = 50;

/// Queue of pending catalog updates.
#[derive(Debug, Default)]
pub struct CatalogUpdates {
    waiting: Mutex<VecDeque<Change>>,
    added: Notify,
}

/// What has changed in the repository.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Change {
    stored: Vec<CataloguedBackup>,
    gone: Vec<String>,
}

impl CatalogUpdates {
    /// Queues a backup that this member has stored.
    pub fn stored(&self, backup: CataloguedBackup) {
        self.add(Change {
            stored: vec![backup],
            gone: Vec::new(),
        });
    }

    /// Queues the difference between the repository's `listed` backups and `known`, the catalog
    /// from before the listing. Entries added since then are kept.
    pub fn found(&self, known: &[CataloguedBackup], listed: Vec<CataloguedBackup>) {
        let is_listed = |id: &str| listed.iter().any(|backup| backup.id == id);
        let gone = known.iter().filter(|backup| !is_listed(&backup.id));
        let mut gone: Vec<String> = gone.map(|backup| backup.id.clone()).collect();
        let newest = listed.len().saturating_sub(BACKUPS_KEPT);
        let stored = listed
            .iter()
            .skip(newest)
            .filter(|backup| !known.contains(backup));
        let mut stored = stored.cloned().peekable();
        while stored.peek().is_some() || !gone.is_empty() {
            self.add(Change {
                stored: stored.by_ref().take(BACKUPS_PER_COMMAND).collect(),
                gone: std::mem::take(&mut gone),
            });
        }
    }

    fn add(&self, change: Change) {
        if change != Change::default() {
            self.lock().push_back(change);
            self.added.notify_one();
        }
    }

    fn next(&self) -> Option<Change> {
        self.lock().front().cloned()
    }

    fn lock(&self) -> std::sync::MutexGuard<'_, VecDeque<Change>> {
        self.waiting.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The task that proposes catalog updates.
pub struct CatalogUpdater {
    /// The pending updates.
    pub updates: Arc<CatalogUpdates>,
    /// The latest status.
    pub status: watch::Receiver<Arc<LocalStatus>>,
    /// Proposes commands to the leader.
    pub propose: Arc<dyn Propose>,
}

impl CatalogUpdater {
    /// Runs until `shutdown`. The next audit recovers any update that was still pending.
    pub async fn run(self, mut shutdown: watch::Receiver<bool>) {
        tokio::select! {
            _ = shutdown.wait_for(|stop| *stop) => {}
            () = self.update_loop() => {}
        }
    }

    async fn update_loop(&self) {
        loop {
            let Some(change) = self.updates.next() else {
                self.updates.added.notified().await;
                continue;
            };
            if self.propose_change(change).await {
                drop(self.updates.lock().pop_front())
            } else {
                tokio::time::sleep(RETRY_DELAY).await
            }
        }
    }

    /// Proposes one change and returns whether it was applied.
    async fn propose_change(&self, Change { stored, gone }: Change) -> bool {
        // A member of an older version would stop at the unknown command.
        if !self.status.borrow().all_support_catalog() {
            return false;
        }
        let result = self
            .propose
            .propose(Command::ReportBackups { stored, gone })
            .await;
        if let Err(error) = &result {
            let why = error_chain(error);
            tracing::debug!(why, "could not update the backup catalog; will retry");
        }
        result.is_ok()
    }
}
