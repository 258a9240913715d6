//! Swaps a finished copy in for the current directories, and keeps the old ones.
//!
//! The old directories are renamed, with their symbolic links corrected, and kept until
//! [`Postgres::discard_old`]. A mount point or a link stays, and its contents are moved within it
//! instead.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;

use cluster_backup::local::layout::{self, nested_path};
use cluster_core::features::restore::state::tablespace::{tablespace_of, work_dir};

use super::slot::{DataDirSlot, PRE_RESTORE_SUFFIX};
use super::tree::{has_no_data, is_fixed, move_contents, relink, remove_tree, with_suffix};
use crate::{DataDir, Error, Postgres, durable_file};

/// The name suffix of a staged clone.
pub(crate) const CLONE: &str = "clone";
/// The maximum number of replaced directories kept until a clone is verified.
const MAX_OLD_COPIES: u32 = 2;
/// Directories numbered above this are being deleted.
const TRASH_OFFSET: u32 = 10;

/// A data, WAL or tablespace directory, with the paths of its staged copy and its replaced
/// versions.
pub(crate) struct SwapDir {
    pub current: PathBuf,
    pub staging: PathBuf,
    pub old: PathBuf,
}

impl SwapDir {
    /// Beside `current` if it can be renamed, and otherwise inside it.
    pub(crate) fn of(current: &Path) -> SwapDir {
        if is_fixed(current) {
            return SwapDir::inside(current.to_owned());
        }
        SwapDir {
            current: current.to_owned(),
            staging: with_suffix(current, ".clone-new"),
            old: with_suffix(current, ".old"),
        }
    }

    /// For a tablespace or a mount point: all paths are inside the directory.
    pub(crate) fn inside(current: PathBuf) -> SwapDir {
        SwapDir {
            staging: work_dir(&current, CLONE),
            old: work_dir(&current, "old"),
            current,
        }
    }

    /// The paths of the directories that earlier clones replaced.
    pub(crate) fn old_paths(&self) -> Vec<PathBuf> {
        (1..=MAX_OLD_COPIES)
            .map(|number| numbered(&self.old, number))
            .collect()
    }

    /// Pairs each replaced directory, including the overflow one of an interrupted swap, with the
    /// name that it gets for deletion.
    fn trash_paths(&self) -> impl Iterator<Item = (PathBuf, PathBuf)> {
        let names = |number| {
            (
                numbered(&self.old, number),
                numbered(&self.old, TRASH_OFFSET + number),
            )
        };
        (1..=MAX_OLD_COPIES + 1).map(names)
    }
}

/// Everything that a clone replaces.
pub(crate) struct SwapDirs {
    pub data: SwapDir,
    pub wal: Option<SwapDir>,
    pub tablespaces: Vec<SwapDir>,
}

impl SwapDirs {
    /// The data directory, then the WAL directory, then the tablespaces.
    pub(crate) fn all(&self) -> impl Iterator<Item = &SwapDir> {
        let own = std::iter::once(&self.data).chain(&self.wal);
        own.chain(&self.tablespaces)
    }

    /// Stages each tablespace that lies inside the data directory next to the staged data directory.
    /// Its location moves away in the swap, and pg_basebackup cannot write it into the copy.
    pub(crate) fn stage_nested_separately(&mut self) {
        for (number, dir) in (1..).zip(&mut self.tablespaces) {
            if nested_path(&dir.current, &self.data.current).is_some() {
                dir.staging = numbered(&self.data.staging, number);
            }
        }
    }

    /// Moves those tablespaces into the staged data directory, with which they are then swapped in.
    pub(crate) fn merge_nested(&mut self) -> Result<(), Error> {
        for dir in std::mem::take(&mut self.tablespaces) {
            let Some(relative) = nested_path(&dir.current, &self.data.current) else {
                self.tablespaces.push(dir);
                continue;
            };
            let home = self.data.staging.join(relative);
            fs::create_dir_all(&home).map_err(Error::file("create", &home))?;
            // A source that reaches it through a link also sends it as a plain directory.
            for entry in fs::read_dir(&dir.staging)
                .map_err(Error::file("list", &dir.staging))?
                .flatten()
            {
                remove_tree(&home.join(entry.file_name()))?;
            }
            move_contents(&dir.staging, &home).map_err(Error::file("move", &dir.staging))?;
            remove_tree(&dir.staging)?;
            relink(&self.data.staging, &[(dir.staging, dir.current)])?;
        }
        Ok(())
    }
}

impl Postgres {
    /// The number of clones swapped in since this daemon process started.
    pub fn swaps(&self) -> u64 {
        self.inner.swaps.load(Ordering::Relaxed)
    }

    /// Deletes the directories that clones replaced, and returns whether there were any.
    ///
    /// Call this once the new copy is verified, with the value that [`Postgres::swaps`] had when
    /// verification began; nothing is deleted if another swap has happened since. Only the rename
    /// holds the change lock, so the slow deletion blocks nothing else.
    ///
    /// # Errors
    /// A file operation failed.
    pub async fn discard_old(&self, swaps: u64) -> Result<bool, Error> {
        let dirs = self.data().replaced_dirs()?;
        let names: Vec<(PathBuf, PathBuf)> = dirs.iter().flat_map(SwapDir::trash_paths).collect();
        // Finish any deletion that an earlier daemon process began.
        let mut any = remove_trash(&names).await?;
        let guard = self.inner.change_lock.lock().await;
        if self.swaps() != swaps {
            return Ok(any);
        }
        for (old, trash) in names.iter().filter(|(old, _)| old.exists()) {
            fs::rename(old, trash).map_err(Error::file("rename", old))?;
        }
        drop(guard);
        any |= remove_trash(&names).await?;
        Ok(any)
    }

    /// Swaps all directories, the data directory last, and points the symbolic links of each copy
    /// at its own directories.
    pub(crate) fn swap_in(&self, dirs: &SwapDirs) -> Result<(), Error> {
        self.inner.swaps.fetch_add(1, Ordering::Relaxed);
        // The old and new link targets, for the new copy and for the replaced one.
        let mut renamed = Vec::new();
        let mut outdated = Vec::new();
        for dir in dirs.tablespaces.iter().chain(&dirs.wal) {
            let old = self.data().swap(dir)?;
            renamed.push((dir.staging.clone(), dir.current.clone()));
            outdated.extend(old.map(|old| (dir.current.clone(), old)));
        }
        relink(&dirs.data.staging, &renamed)?;
        match self.data().swap(&dirs.data)? {
            Some(old) => relink(&old, &outdated),
            None => Ok(()),
        }
    }
}

impl DataDir {
    /// The directories that clones replaced and that still exist.
    pub async fn replaced_paths(&self) -> Result<Vec<PathBuf>, Error> {
        let data = self.clone();
        durable_file::blocking(move || {
            let dirs = data.replaced_dirs()?;
            Ok(dirs
                .iter()
                .flat_map(SwapDir::old_paths)
                .filter(|path| path.try_exists().unwrap_or(true))
                .collect())
        })
        .await?
    }

    /// Deletes an unfinished copy in the background, or else leaves it to
    /// [`Postgres::discard_old`]. A failure costs only space.
    pub fn abandon_staged(&self) {
        // The copy may have tablespaces that the current data lacks.
        let staging = SwapDir::of(&self.options.data_dir).staging;
        let linked = layout::tablespaces(&staging).unwrap_or_default();
        let homes = linked
            .values()
            .filter_map(|path| tablespace_of(path, CLONE));
        let own = homes.map(|home| SwapDir::inside(home.to_owned()));
        for dir in own.chain(self.replaced_dirs().unwrap_or_default()) {
            let trash = numbered(&dir.old, TRASH_OFFSET + 1);
            if fs::rename(&dir.staging, &trash).is_ok() {
                drop(tokio::task::spawn_blocking(move || remove_tree(&trash)));
            }
        }
    }

    fn replaced_dirs(&self) -> Result<Vec<SwapDir>, Error> {
        let mut dirs = self.tablespace_dirs()?;
        dirs.push(SwapDir::of(&self.options.data_dir));
        if let Some(dir) = &self.separate_wal_dir()? {
            dirs.push(SwapDir::of(dir));
        }
        Ok(dirs)
    }

    pub(crate) fn data_swap_dir(&self) -> Result<SwapDir, Error> {
        let data_dir = &self.options.data_dir;
        durable_file::make_directory(data_dir, self.owner)?;
        Ok(SwapDir::of(data_dir))
    }

    /// Swaps one directory, and returns where its previous contents are kept.
    fn swap(&self, dir: &SwapDir) -> Result<Option<PathBuf>, Error> {
        let is_new = has_no_data(&dir.current);
        let old = (1..=MAX_OLD_COPIES)
            .map(|number| numbered(&dir.old, number))
            .find(|path| !path.exists())
            .filter(|_| !is_new);
        if dir.staging.starts_with(&dir.current) {
            self.swap_inside(dir, old.as_deref(), is_new)?;
        } else {
            match &old {
                Some(old) => {
                    fs::rename(&dir.current, old).map_err(Error::file("rename", &dir.current))?
                }
                None => remove_tree(&dir.current)?,
            }
            fs::rename(&dir.staging, &dir.current).map_err(Error::file("rename", &dir.staging))?;
        }
        let parent = dir.current.parent().unwrap_or(Path::new("/"));
        durable_file::sync(parent)?;
        Ok(old)
    }

    fn swap_inside(&self, dir: &SwapDir, old: Option<&Path>, is_new: bool) -> Result<(), Error> {
        let trash = numbered(&dir.old, MAX_OLD_COPIES + 1);
        if !is_new {
            let old = old.unwrap_or(&trash);
            durable_file::make_directory(old, self.owner)?;
            move_contents(&dir.current, old).map_err(Error::file("move", &dir.current))?;
        }
        move_contents(&dir.staging, &dir.current).map_err(Error::file("move", &dir.staging))?;
        fs::remove_dir(&dir.staging).map_err(Error::file("remove", &dir.staging))?;
        remove_tree(&trash)
    }

    /// The directories that a clone replaces, according to the current symbolic links.
    pub(crate) fn clone_dirs(&self) -> Result<SwapDirs, Error> {
        let wal = self.separate_wal_dir()?;
        Ok(SwapDirs {
            tablespaces: self.tablespace_dirs()?,
            data: self.data_swap_dir()?,
            wal: wal.as_deref().map(SwapDir::of),
        })
    }
}

/// Empties one of our directories, except for `lost+found` and what may be a last copy.
pub(crate) fn empty_directory(path: &Path) -> Result<(), Error> {
    let Ok(entries) = fs::read_dir(path) else {
        return Ok(());
    };
    let diverged = work_dir(path, DataDirSlot::Diverged.as_str());
    let diverged = diverged.as_os_str().as_encoded_bytes();
    for entry in super::tree::with_signal_last(entries) {
        let is_kept = entry.file_name() == "lost+found"
            || entry.path() == work_dir(path, PRE_RESTORE_SUFFIX)
            || entry.path() == work_dir(path, DataDirSlot::Unarchived.as_str())
            || entry
                .path()
                .as_os_str()
                .as_encoded_bytes()
                .starts_with(diverged);
        if !is_kept {
            remove_tree(&entry.path())?;
        }
    }
    Ok(())
}

/// Deletes the second path of each pair on a blocking thread. Returns whether any existed.
async fn remove_trash(names: &[(PathBuf, PathBuf)]) -> Result<bool, Error> {
    let mut any = false;
    for (_, trash) in names.iter().filter(|(_, trash)| trash.exists()) {
        any = true;
        let owned = trash.clone();
        let removed = tokio::task::spawn_blocking(move || remove_tree(&owned)).await;
        removed
            .unwrap_or_else(|error| Err(Error::file("remove", trash)(io::Error::other(error))))?;
    }
    Ok(any)
}

fn numbered(path: &Path, number: u32) -> PathBuf {
    with_suffix(path, &format!("-{number}"))
}
