//! Finds the parent of the next backup and its block index.
//!
//! A member keeps the indexes of its own backups, so it needs neither read access nor a private key to
//! continue its chain. Any other index is rebuilt from the repository.

use std::path::PathBuf;

use anyhow::{Context, ensure};
use cluster_backup::blocks::Index;
use cluster_backup::storage::chain;
use cluster_backup::storage::chain::BackupType;
use cluster_backup::storage::manifest;
use cluster_backup::{Error, Manifest, Repository};
use cluster_core::change::feature::BLOCK_BACKUPS;
use cluster_core::model::ClusterState;
use cluster_host::clock::now_signed_ms;
use cluster_host::files::{self, if_exists};

use crate::backup::control::RequestedBackupType;
use crate::backup::error::BackupError;

use super::{Backups, policy};

/// In the state directory, with a subdirectory for each index.
const INDEXES: &str = "backup-previous";

/// What an incremental or differential backup is compared with.
pub(crate) struct Parent {
    /// From the full backup to the parent.
    pub chain: Vec<String>,
    pub index: Index,
}

impl Backups {
    /// `None` if a full backup is due. An error is the reason why only a full backup is possible.
    pub(crate) async fn parent(
        &self,
        writer: &Repository,
        state: &ClusterState,
        requested: RequestedBackupType,
    ) -> anyhow::Result<Option<Parent>> {
        let settings = &state.settings.recovery;
        if requested == RequestedBackupType::Full
            || requested == RequestedBackupType::Auto && !policy::uses_parents(settings)
        {
            return Ok(None);
        }
        let reader = self.verifier.reader().await?;
        let listed = self.backups_of(&reader, state).await;
        let known = match &listed {
            Ok(backups) => backups.iter().map(Manifest::entry).collect(),
            // The credentials may be put-only.
            Err(_) => state.catalogue.clone(),
        };
        let earlier: Vec<_> = known
            .iter()
            .map(|backup| {
                (
                    BackupType::of_chain(&backup.builds_on),
                    backup.began_unix_ms,
                )
            })
            .collect();
        let parent = match policy::choose(settings, requested, &earlier, now_signed_ms()) {
            BackupType::Full => None,
            BackupType::Differential => known.iter().rfind(|backup| backup.builds_on.is_empty()),
            BackupType::Incremental => known.last(),
        };
        let Some(parent) = parent else {
            return Ok(None);
        };
        self.require_upgraded_members()?;
        let chain: Vec<String> = parent
            .builds_on
            .iter()
            .chain([&parent.id])
            .cloned()
            .collect();
        let manifests = listed.map(|backups| {
            let find = |id: &String| backups.iter().find(|backup| backup.id == *id).cloned();
            chain.iter().filter_map(find).collect::<Vec<_>>()
        });
        if let Ok(manifests) = &manifests {
            chain::require_extensible(&reader, writer, manifests).await?;
        }
        let dir = self.index_dir(writer, &parent.id);
        if let Ok(index) = open(dir.clone()).await {
            return Ok(Some(Parent { chain, index }));
        }
        let unreadable = || format!("backup {} cannot be read on {}", parent.id, self.me);
        let manifests = manifests.with_context(unreadable)?;
        let (last, ancestors) = manifests.split_last().with_context(unreadable)?;
        tracing::info!(
            parent = parent.id,
            "rebuilding the block index from the repository"
        );
        Index::rebuild(&reader, ancestors, last, &dir)
            .await
            .with_context(unreadable)?;
        let index = open(dir).await?;
        Ok(Some(Parent { chain, index }))
    }

    /// An older member could not audit, verify or prune a repository that has a block-level backup.
    fn require_upgraded_members(&self) -> anyhow::Result<()> {
        for (name, seen) in self.status.borrow().reports.iter() {
            ensure!(
                seen.report.health.feature_version >= Some(BLOCK_BACKUPS),
                "{name} must be upgraded before it can read block-level backups"
            );
        }
        Ok(())
    }

    /// This cluster's restorable backups, oldest first.
    pub(crate) async fn backups_of(
        &self,
        repository: &Repository,
        state: &ClusterState,
    ) -> Result<Vec<Manifest>, BackupError> {
        let listed =
            cluster_backup::storage::usability::survey(repository, state.system_identifier).await?;
        Ok(listed.usable().cloned().collect())
    }

    /// Fails if the parent was pruned while `stored` was being taken. Put-only credentials cannot check.
    pub(crate) async fn require_parent(&self, stored: &Manifest) -> Result<(), BackupError> {
        let Some(parent) = stored.builds_on().last() else {
            return Ok(());
        };
        match manifest::read(&self.verifier.reader().await?, stored.database, parent).await {
            Ok(None) => Err(Error::Refused(chain::missing_ancestor(&stored.id, parent)).into()),
            Err(error) if !error.is_denied() => Err(error.into()),
            Ok(Some(_)) | Err(_) => Ok(()),
        }
    }

    /// The name depends on the repository and its recipients, so that no chain continues unchecked
    /// after either has changed.
    pub(crate) fn index_dir(&self, writer: &Repository, id: &str) -> PathBuf {
        self.postgres
            .state_dir()
            .join(INDEXES)
            .join(writer.cache_key(id))
    }

    /// Removes the indexes except those of `newest` and its full backup.
    pub(crate) async fn prune_indexes(&self, writer: &Repository, newest: &Manifest) {
        let full = newest.builds_on().first().unwrap_or(&newest.id);
        let kept = [full, &newest.id].map(|id| self.index_dir(writer, id));
        let mut obsolete =
            files::list(&self.postgres.state_dir().join(INDEXES)).unwrap_or_default();
        obsolete.retain(|path| !kept.contains(path));
        for path in obsolete {
            remove_index(path).await;
        }
    }
}

pub(crate) async fn remove_index(path: PathBuf) {
    // Version 0.1.0 kept plain files here.
    let removed = if path.is_file() {
        tokio::fs::remove_file(&path).await
    } else {
        tokio::fs::remove_dir_all(&path).await
    };
    if let Err(error) = if_exists(removed) {
        tracing::warn!(%error, path = %path.display(), "could not remove an obsolete block index");
    }
}

async fn open(dir: PathBuf) -> anyhow::Result<Index> {
    Ok(tokio::task::spawn_blocking(move || Index::open(&dir)).await??)
}
