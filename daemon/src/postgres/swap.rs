//! Swaps a finished copy in for the current directories, and keeps the old ones.
//!
//! The old directories are renamed, with their symbolic links corrected, and kept until
//! [`Postgres::discard_old`]. A mount point cannot be renamed, so its contents are moved within it
//! instead.

use std::fs;
use std::io;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;

use cluster_core::model::tablespace::{is_no_data, within};

use super::aside::ASIDE;
use super::mounts::is_mount_point;
use super::{Error, Postgres, durable_file, tablespaces};

/// The maximum number of replaced directories kept until a clone is verified.
const OLD_KEPT: u32 = 2;
/// Directories numbered above this are being deleted.
const DOOMED: u32 = 10;

/// A data, WAL or tablespace directory, with the paths of its staged copy and its replaced
/// versions.
pub(super) struct Place {
    pub current: PathBuf,
    pub clone: PathBuf,
    pub old: PathBuf,
}

impl Place {
    /// The paths of the directories that earlier clones replaced.
    pub(super) fn olds(&self) -> Vec<PathBuf> {
        (1..=OLD_KEPT)
            .map(|number| numbered(&self.old, number))
            .collect()
    }

    /// Pairs each replaced directory, including the overflow one of an interrupted swap, with the
    /// name that it gets for deletion.
    fn doomed(&self) -> impl Iterator<Item = (PathBuf, PathBuf)> {
        let names = |number| {
            (
                numbered(&self.old, number),
                numbered(&self.old, DOOMED + number),
            )
        };
        (1..=OLD_KEPT + 1).map(names)
    }
}

/// Everything that a clone replaces.
pub(super) struct Places {
    pub data: Place,
    pub wal: Option<Place>,
    pub tablespaces: Vec<Place>,
}

impl Places {
    /// The data directory, then the WAL directory, then the tablespaces.
    pub(super) fn all(&self) -> impl Iterator<Item = &Place> {
        let own = std::iter::once(&self.data).chain(&self.wal);
        own.chain(&self.tablespaces)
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
        let dirs = self.replaced_places()?;
        let names: Vec<(PathBuf, PathBuf)> = dirs.iter().flat_map(Place::doomed).collect();
        // Finish any deletion that an earlier daemon process began.
        let mut any = remove_beside(&names).await?;
        let guard = self.inner.change.lock().await;
        if self.swaps() != swaps {
            return Ok(any);
        }
        for (old, trash) in names.iter().filter(|(old, _)| old.exists()) {
            fs::rename(old, trash).map_err(file("rename", old))?;
        }
        drop(guard);
        any |= remove_beside(&names).await?;
        Ok(any)
    }

    fn replaced_places(&self) -> Result<Vec<Place>, Error> {
        let mut dirs = self.tablespace_places();
        dirs.push(self.place(&self.options().data_dir)?);
        if let Some(dir) = &self.options().wal_dir {
            dirs.push(self.place(dir)?);
        }
        Ok(dirs)
    }

    pub(super) fn data_place(&self) -> Result<Place, Error> {
        let data_dir = &self.options().data_dir;
        durable_file::make_directory(data_dir, self.owner())?;
        self.place(data_dir)
    }

    /// The staging and old paths for `current`: next to it, or inside it if it cannot be renamed.
    pub(super) fn place(&self, current: &Path) -> Result<Place, Error> {
        if is_mount_point(current) {
            return Ok(tablespaces::tablespace(current.to_owned()));
        }
        let sibling = |suffix: &str| {
            let mut name = current.as_os_str().to_owned();
            name.push(suffix);
            PathBuf::from(name)
        };
        Ok(Place {
            current: current.to_owned(),
            clone: sibling(".clone-new"),
            old: sibling(".old"),
        })
    }

    /// Swaps all directories, the data directory last, and points the symbolic links of each copy
    /// at its own directories.
    pub(super) fn swap_in(
        &self,
        data: &Place,
        wal: Option<&Place>,
        tablespaces: &[Place],
    ) -> Result<(), Error> {
        self.inner.swaps.fetch_add(1, Ordering::Relaxed);
        // The old and new link targets, for the new copy and for the replaced one.
        let mut renamed = Vec::new();
        let mut outdated = Vec::new();
        for dir in tablespaces.iter().chain(wal) {
            let old = self.swap(dir)?;
            renamed.push((dir.clone.clone(), dir.current.clone()));
            outdated.extend(old.map(|old| (dir.current.clone(), old)));
        }
        relink(&data.clone, &renamed)?;
        match self.swap(data)? {
            Some(old) => relink(&old, &outdated),
            None => Ok(()),
        }
    }

    /// Swaps one directory, and returns where its previous contents are kept.
    fn swap(&self, dir: &Place) -> Result<Option<PathBuf>, Error> {
        let is_new = is_nothing(&dir.current);
        let old = (1..=OLD_KEPT)
            .map(|number| numbered(&dir.old, number))
            .find(|path| !path.exists())
            .filter(|_| !is_new);
        if dir.clone.starts_with(&dir.current) {
            self.swap_inside(dir, old.as_deref(), is_new)?;
        } else {
            match &old {
                Some(old) => fs::rename(&dir.current, old).map_err(file("rename", &dir.current))?,
                None => remove_tree(&dir.current)?,
            }
            fs::rename(&dir.clone, &dir.current).map_err(file("rename", &dir.clone))?;
        }
        let parent = dir.current.parent().unwrap_or(Path::new("/"));
        durable_file::sync_directory(parent).map_err(file("fsync", parent))?;
        Ok(old)
    }

    fn swap_inside(&self, dir: &Place, old: Option<&Path>, is_new: bool) -> Result<(), Error> {
        let trash = numbered(&dir.old, OLD_KEPT + 1);
        if !is_new {
            let old = old.unwrap_or(&trash);
            durable_file::make_directory(old, self.owner())?;
            move_contents(&dir.current, old).map_err(file("move", &dir.current))?;
        }
        move_contents(&dir.clone, &dir.current).map_err(file("move", &dir.clone))?;
        fs::remove_dir(&dir.clone).map_err(file("remove", &dir.clone))?;
        remove_tree(&trash)
    }
}

fn file<'a>(verb: &'static str, path: &'a Path) -> impl FnOnce(io::Error) -> Error + use<'a> {
    move |source| Error::File {
        verb,
        path: path.to_owned(),
        source,
    }
}

/// Updates the symbolic links `pg_wal` and `pg_tblspc/*` of a data directory, which hold absolute
/// paths.
pub(super) fn relink(data_dir: &Path, renamed: &[(PathBuf, PathBuf)]) -> Result<(), Error> {
    let mut links = vec![data_dir.join("pg_wal")];
    if let Ok(entries) = fs::read_dir(data_dir.join("pg_tblspc")) {
        links.extend(entries.flatten().map(|entry| entry.path()));
    }
    for link in links {
        let Ok(target) = fs::read_link(&link) else {
            continue;
        };
        if let Some((_, now)) = renamed.iter().find(|(was, _)| *was == target) {
            fs::remove_file(&link)
                .and_then(|()| symlink(now, &link))
                .map_err(file("link", &link))?;
        }
    }
    Ok(())
}

/// Empties one of our directories, except for `lost+found` and pre-restore data.
pub(super) fn empty_directory(path: &Path) -> Result<(), Error> {
    let Ok(entries) = fs::read_dir(path) else {
        return Ok(());
    };
    for entry in entries.flatten() {
        if entry.file_name() != "lost+found" && entry.path() != within(path, ASIDE) {
            remove_tree(&entry.path())?;
        }
    }
    Ok(())
}

/// Deletes the second path of each pair on a blocking thread. Returns whether any existed.
async fn remove_beside(names: &[(PathBuf, PathBuf)]) -> Result<bool, Error> {
    let mut any = false;
    for (_, trash) in names.iter().filter(|(_, trash)| trash.exists()) {
        any = true;
        let owned = trash.clone();
        let removed = tokio::task::spawn_blocking(move || remove_tree(&owned)).await;
        removed.unwrap_or_else(|error| Err(file("remove", trash)(io::Error::other(error))))?;
    }
    Ok(any)
}

pub(super) fn remove_tree(path: &Path) -> Result<(), Error> {
    let removed = match path.symlink_metadata() {
        Ok(meta) if meta.is_dir() => fs::remove_dir_all(path),
        Ok(_) => fs::remove_file(path),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(error),
    };
    removed.map_err(|source| Error::File {
        verb: "remove",
        path: path.to_owned(),
        source,
    })
}

fn numbered(path: &Path, number: u32) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(format!("-{number}"));
    PathBuf::from(name)
}

/// Whether a directory is missing, or contains only `lost+found` and our staging directories.
pub(super) fn is_nothing(path: &Path) -> bool {
    match fs::read_dir(path) {
        Ok(entries) => entries
            .flatten()
            .map(|entry| entry.file_name())
            .all(|name| is_no_data(&name.to_string_lossy())),
        Err(error) => error.kind() == io::ErrorKind::NotFound,
    }
}

/// Moves all entries except `lost+found` and our staging directories.
pub(super) fn move_contents(from: &Path, to: &Path) -> io::Result<()> {
    for entry in fs::read_dir(from)?.flatten() {
        let name = entry.file_name();
        if is_no_data(&name.to_string_lossy()) {
            continue;
        }
        fs::rename(entry.path(), to.join(&name))?;
    }
    durable_file::sync_directory(to)
}
