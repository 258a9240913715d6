//! Turns the current data into the start of a staged copy, for volumes that cannot hold two. The
//! caller decides whether that is allowed.
//!
//! The relation files are renamed into the staging directories and updated there, so the data
//! directory never holds a half-updated database. It keeps its links, which record the layout, and
//! loses its control file, so that it cannot be started by hand either.

use std::fs;
use std::path::{Path, PathBuf};

use cluster_core::features::restore::state::tablespace::is_ignorable;
use cluster_host::files::{self, if_exists};

use super::swap::{SwapDirs, empty_directory};
use super::tree::remove_tree;
use crate::marker::Marker;
use crate::{DataDir, Error, Postgres, durable_file};

/// The content of the swap marker until the staged copy is complete.
const RECYCLED: &str = "recycled";

impl Postgres {
    /// Gives up the current data. Can be repeated after an interruption.
    ///
    /// # Errors
    /// The server is running, or a file operation failed.
    pub async fn recycle(&self) -> Result<(), Error> {
        let _lock = self.inner.change_lock.lock().await;
        self.postmaster().require_stopped().await?;
        self.tools().cancel().await?;
        self.volumes().require_mounts().await?;
        let data = self.data();
        let dirs = data.clone_dirs()?;
        if !data.is_recycled() {
            dirs.all().try_for_each(|dir| remove_tree(&dir.staging))?;
            self.state_dir().set_marker(Marker::Swap, RECYCLED)?;
        }
        remove_tree(&data.join("global/pg_control"))?;
        empty_directory(&data.join("pg_wal"))?;
        data.stage(&data.join("base"), &dirs.data.staging)?;
        for dir in &dirs.tablespaces {
            for entry in contents(&dir.current)? {
                data.stage(&entry, &dir.staging)?;
            }
        }
        Ok(())
    }
}

impl DataDir {
    /// Whether the data is known to have been given up by [`Postgres::recycle`].
    pub fn is_recycled(&self) -> bool {
        matches!(self.state_dir.read(Marker::Swap.file()), Ok(Some(text)) if text == RECYCLED)
    }

    /// Removes what [`Postgres::recycle`] left behind, which must not be kept as a replaced copy.
    pub(crate) fn remove_recycled(&self, dirs: &SwapDirs) -> Result<(), Error> {
        if self.is_recycled() {
            for dir in dirs.all() {
                contents(&dir.current)?
                    .iter()
                    .try_for_each(|entry| remove_tree(entry))?;
            }
        }
        Ok(())
    }

    fn stage(&self, entry: &Path, staging: &Path) -> Result<(), Error> {
        durable_file::make_directory(staging, self.owner)?;
        let staged = staging.join(entry.file_name().unwrap_or_default());
        // A restore has run since an interrupted attempt, and may rely on what it wrote.
        if staged.exists() {
            return remove_tree(entry);
        }
        if_exists(fs::rename(entry, staged)).map_err(Error::file("move", entry))?;
        durable_file::sync(staging)
    }
}

/// The entries of a directory, without `lost+found` and our working directories.
fn contents(dir: &Path) -> Result<Vec<PathBuf>, Error> {
    let names = if_exists(files::names(dir)).map_err(Error::file("list", dir))?;
    let names = names
        .into_iter()
        .flatten()
        .filter(|name| !is_ignorable(name));
    Ok(names.map(|name| dir.join(name)).collect())
}
