//! The backup that the next one builds on. What PostgreSQL must know of it is kept here by whoever took it, so that a member
//! that may only put, or has no private key, can go on with its own; another one reads it from the repository.

use std::path::{Path, PathBuf};

use cluster_backup::{Extent, Manifest, Repository, chain, manifest};
use cluster_core::model::{BackupOutcome, ClusterState};

use crate::api::BackupWish;
use crate::telemetry;

use super::taker::Backups;

/// Below the façade's own directory.
const FOLDER: &str = "backup-previous";
/// PostgreSQL's list of what is in a backup.
const LIST: &str = "backup_manifest";

/// What the next backup builds on.
pub struct Previous {
    /// The backup.
    pub manifest: Manifest,
    /// PostgreSQL's list of what is in it.
    pub list: PathBuf,
}

impl Previous {
    /// Of a backup that builds on it.
    pub fn extent(&self) -> Extent {
        let chain = self.manifest.builds_on().iter().chain([&self.manifest.id]);
        Extent::Since(chain.cloned().collect())
    }
}

impl Backups {
    /// What the next one builds on; else it is a full one, and says why if another was asked for.
    pub(super) async fn previous(
        &self,
        state: &ClusterState,
        wish: BackupWish,
    ) -> Result<Previous, Extent> {
        let most = state.settings.recovery.incrementals;
        if most == 0 || wish == BackupWish::Full {
            return Err(Extent::Full);
        }
        let major = self.postgres.major();
        if !major.has_incremental_backups() {
            let why = format!("PostgreSQL {major} knows no other (17 and later do)");
            return Err(Extent::FullBecause(why));
        }
        let found = match self.shelf.reader().await {
            Ok(repository) => self.newest(&repository, state).await,
            Err(why) => Err(why),
        };
        let found = match (found, self.kept()) {
            (Ok(found), _) => found,
            // Whoever may only put does not see what is there, and the cluster knows of its own.
            (Err(_), Some(kept)) if is_newest(state, &kept.id) => Some(kept),
            (Err(why), _) => {
                let why = format!("the newest backup cannot be read here: {why}");
                return Err(Extent::FullBecause(why));
            }
        };
        let found = found.filter(|it| it.builds_on().len() < most as usize);
        let manifest = found.ok_or(Extent::Full)?;
        let list = self.postgres.spool(FOLDER).join(LIST);
        if self.kept().is_none_or(|kept| kept.id != manifest.id) {
            self.fetch(&manifest, &list)
                .await
                .map_err(Extent::FullBecause)?;
        }
        Ok(Previous { manifest, list })
    }

    async fn newest(
        &self,
        repository: &Repository,
        state: &ClusterState,
    ) -> Result<Option<Manifest>, String> {
        Ok(self.backups_of(repository, state).await?.pop())
    }

    /// This cluster's, oldest first.
    pub(super) async fn backups_of(
        &self,
        repository: &Repository,
        state: &ClusterState,
    ) -> Result<Vec<Manifest>, String> {
        let listed = manifest::read_all(repository).await;
        let listed = listed.map_err(|error| telemetry::chain(&error))?;
        let mut backups = chain::whole_ones(listed).backups;
        backups.retain(|it| Some(it.database) == state.system_identifier);
        Ok(backups)
    }

    async fn fetch(&self, manifest: &Manifest, list: &Path) -> Result<(), String> {
        let folder = self.postgres.spool(FOLDER);
        // What was kept of another one.
        let _ = std::fs::remove_dir_all(&folder);
        std::fs::create_dir_all(&folder).map_err(|error| error.to_string())?;
        let repository = self.shelf.reader().await?;
        let fetched = manifest::fetch(&repository, manifest, LIST, list).await;
        fetched.map_err(|error| {
            let why = telemetry::chain(&error);
            format!("what is in {} cannot be read here: {why}", manifest.id)
        })
    }

    /// Keeps what the next one must know of a backup that is stored; `copied` still holds its files.
    pub(super) fn keep(&self, stored: &Manifest, copied: &Path) {
        let folder = self.postgres.spool(FOLDER);
        let attempt = || -> std::io::Result<()> {
            let _ = std::fs::remove_dir_all(&folder);
            std::fs::create_dir_all(&folder)?;
            std::fs::rename(copied.join(LIST), folder.join(LIST))?;
            std::fs::write(folder.join(manifest::NAME), serde_json::to_vec(stored)?)
        };
        if let Err(error) = attempt() {
            tracing::warn!(%error, "what the next incremental backup needs could not be kept");
        }
    }

    fn kept(&self) -> Option<Manifest> {
        let folder = self.postgres.spool(FOLDER);
        let text = std::fs::read(folder.join(manifest::NAME)).ok()?;
        serde_json::from_slice(&text).ok()
    }
}

/// Whether it is the newest backup that the cluster has asked for.
fn is_newest(state: &ClusterState, id: &str) -> bool {
    let newest = state.stored_backup().and_then(|run| run.ended());
    matches!(newest, Some((_, BackupOutcome::Stored { id: newest, .. })) if newest == id)
}
