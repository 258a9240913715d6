//! Clones after deleting the old data, for volumes that cannot hold two copies. The caller decides
//! whether that is allowed.
//!
//! The marker file is written before anything is deleted. After an interruption the directory is
//! never started, and there is enough space for the next clone.

use std::path::Path;

use cluster_host::{disk_space, files};
use tokio::sync::watch;

use super::basebackup::ExpectedSource;
use crate::datadir::swap::{SwapDir, empty_directory};
use crate::marker::Marker;
use crate::options::{Progress, Upstream};
use crate::{Error, Postgres};

impl Postgres {
    /// Checks that a copy of `upstream`, of at least this size, fits once the old data is deleted.
    ///
    /// # Errors
    /// [`Error::NoSpace`], with the space that would be free then.
    pub async fn require_space_in_place(
        &self,
        upstream: &Upstream,
        needs_bytes: u64,
    ) -> Result<(), Error> {
        let plan = self.plan_clone(upstream).await?;
        plan.require_space(reclaimable_bytes)?;
        let dirs = || plan.dirs.tablespaces.iter().chain([&plan.dirs.data]);
        let free = disk_space::available(dirs().map(|dir| dir.current.as_path()))
            .map_err(Error::UnknownSpace)?;
        let has_bytes = free.saturating_add(dirs().map(reclaimable_bytes).sum());
        if needs_bytes > has_bytes {
            return Err(Error::NoSpace {
                needs_bytes,
                has_bytes,
            });
        }
        Ok(())
    }

    /// Deletes the current data and the directories that earlier clones replaced, then clones. The
    /// source's system identifier is checked first.
    ///
    /// # Errors
    /// As for [`Postgres::clone_from`], but the old data may already be deleted.
    pub async fn clone_in_place(
        &self,
        upstream: &Upstream,
        wanted: Option<ExpectedSource>,
        progress: watch::Sender<Progress>,
    ) -> Result<(), Error> {
        let _lock = self.inner.change_lock.lock().await;
        self.prepare_clone(upstream, wanted).await?;
        let dirs = self.plan_clone(upstream).await?.dirs;
        self.state_dir().set_marker(Marker::Swap, "")?;
        for dir in dirs.all() {
            for old in dir.old_paths() {
                crate::datadir::tree::remove_tree(&old)?;
            }
            empty_directory(&dir.current)?;
        }
        self.copy_and_swap(upstream, wanted, dirs, progress).await
    }
}

/// The bytes freed by deleting a directory and its replaced versions.
fn reclaimable_bytes(dir: &SwapDir) -> u64 {
    let siblings = dir.old_paths().into_iter();
    let siblings = siblings.filter(|old| !old.starts_with(&dir.current));
    let siblings: u64 = siblings.map(|old| files::bytes_below(&old)).sum();
    files::bytes_below(Path::new(&dir.current)) + siblings
}
