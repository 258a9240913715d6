//! Keeps the usable backups in the replicated catalog: adds those taken here or found by an audit,
//! and removes those found damaged. A member that cannot read the repository relies on it.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use cluster_backup::storage::damage::{DamageLog, Kind};
use cluster_core::features::backups::state::catalog::BACKUPS_KEPT;
use cluster_core::{CataloguedBackup, Command};
use cluster_host::error_chain;
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};

use crate::features::backups::error::BackupError;
use crate::features::backups::identity::RepositoryVerifier;
use crate::reconcile::local_status::{LocalStatus, Propose};

/// Delay before retrying a failed update, and between looks at the spool of damage.
const RETRY_DELAY: Duration = Duration::from_secs(5);

/// How long an unreachable repository may delay the catalog.
const FORWARD_LIMIT: Duration = Duration::from_secs(15);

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
            self.waiting.lock().push_back(change);
            self.added.notify_one();
        }
    }

    fn next(&self) -> Option<Change> {
        self.waiting.lock().front().cloned()
    }
}

/// The task that proposes catalog updates.
#[derive(Clone)]
pub struct CatalogUpdater {
    /// The pending updates.
    pub updates: Arc<CatalogUpdates>,
    /// Opens the repository.
    pub verifier: Arc<RepositoryVerifier>,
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
                let added = tokio::time::timeout(RETRY_DELAY, self.updates.added.notified()).await;
                if added.is_err()
                    && self.verifier.damage_spool().exists()
                    && let Ok(Err(error)) =
                        tokio::time::timeout(FORWARD_LIMIT, Box::pin(self.forward_damage())).await
                {
                    let why = error_chain(&error);
                    tracing::debug!(why, "could not record a damaged backup; will retry");
                }
                continue;
            };
            if self.propose_change(change).await {
                drop(self.updates.waiting.lock().pop_front())
            } else {
                tokio::time::sleep(RETRY_DELAY).await
            }
        }
    }

    /// Publishes what verifications and restores on this member have found. They run with the
    /// credentials for reading.
    async fn forward_damage(&self) -> Result<(), BackupError> {
        let status = Arc::clone(&self.status.borrow());
        let database = status
            .state
            .system_identifier
            .ok_or(BackupError::NotBootstrapped)?;
        let writer = self
            .verifier
            .repository()
            .await?
            .with_damage_spool(Some(self.verifier.damage_spool()));
        let log = DamageLog::of(&writer, database);
        let mut usable = status.state.catalogue.clone();
        for record in log.spooled()? {
            if record.kind == Kind::Damaged {
                usable.retain(|backup| {
                    backup.id != record.backup && !backup.builds_on.contains(&record.backup)
                });
            }
        }
        self.updates.found(&status.state.catalogue, usable);
        Ok(log.forward().await?)
    }

    /// Proposes one change and returns whether it was applied.
    async fn propose_change(&self, Change { stored, gone }: Change) -> bool {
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
