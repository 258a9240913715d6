//! Keeps copies of a data directory that has diverged from another site, until an operator discards
//! them.
//!
//! A copy is one self-contained directory, with the WAL and the tablespaces inside it. It gets its
//! final name only once it is durable, and starts only as a standby without upstream or TCP port.

use std::fmt::Write as _;
use std::fs;
use std::io;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use cluster_core::features::restore::state::tablespace::is_ignorable;
use cluster_core::features::sites::state::DivergedCopy;
use cluster_core::{Incarnation, TimelineId, WalEnd};
use cluster_host::disk_space::FreeSpace;
use cluster_host::files::{self, if_exists};
use cluster_host::pid_file::PID_FILE;
use cluster_host::user::Owner;
use tokio::sync::watch;
use walkdir::WalkDir;

use super::control_data::ControlData;
use super::slot::DataDirSlot;
use super::state::{AUTO_CONF, STANDBY_SIGNAL};
use super::tree::{is_fixed, remove_tree, with_suffix};
use crate::durable_file::{self, sync};
use crate::options::Progress;
use crate::{DataDir, Error, Postgres};

/// The file in a copy that identifies the data it was made from.
const ORIGIN_FILE: &str = "clusterd-diverged-copy";
/// The directory in a copy that holds its tablespaces.
const TABLESPACES: &str = "clusterd_tablespaces";
/// The name suffix of an incomplete copy.
const STAGING: &str = "-new";
/// The name suffix of a copy that is being deleted.
const TRASH: &str = "-discarded";
/// The space that must remain free after the copy, for the rewind and a few WAL segments.
const RESERVE_BYTES: u64 = 64 << 20;

/// One item of a copy, with its path relative to the copy.
#[derive(Clone)]
enum Item {
    Directory(PathBuf),
    File {
        source: PathBuf,
        path: PathBuf,
        bytes: u64,
    },
    Link {
        target: PathBuf,
        path: PathBuf,
    },
}

impl Item {
    fn bytes(&self) -> u64 {
        match self {
            Item::File { bytes, .. } => *bytes,
            Item::Directory(_) | Item::Link { .. } => 0,
        }
    }

    fn create(&self, root: &Path, owner: Owner) -> Result<(), Error> {
        match self {
            Item::Directory(path) => durable_file::make_directory(&root.join(path), owner),
            Item::File { source, path, .. } => {
                let path = root.join(path);
                let copied = fs::copy(source, &path).and_then(|_| owner.chown(&path));
                copied.map_err(Error::file("copy", source))
            }
            Item::Link { target, path } => {
                let path = root.join(path);
                symlink(target, &path).map_err(Error::file("link", &path))
            }
        }
    }

    fn sync(&self, root: &Path) -> Result<(), Error> {
        match self {
            Item::Directory(path) | Item::File { path, .. } => sync(&root.join(path)),
            Item::Link { .. } => Ok(()),
        }
    }
}

impl DataDir {
    /// The complete copies, oldest first. Blocks.
    ///
    /// # Errors
    /// The directory that holds them could not be listed.
    pub fn diverged_copies(&self) -> Result<Vec<DivergedCopy>, Error> {
        let prefix = self.diverged_path("-");
        let parent = prefix.parent().unwrap_or(Path::new("/"));
        let entries = if_exists(files::list(parent)).map_err(Error::file("list", parent))?;
        let prefix = prefix.display().to_string();
        let mut copies = Vec::new();
        for path in entries.unwrap_or_default() {
            copies.extend(parse_copy(&prefix, path.display().to_string()));
        }
        copies.sort_by_key(|copy| copy.index);
        Ok(copies)
    }

    /// Whether a copy lies inside the data directory, where pg_rewind would delete it.
    pub(crate) fn contains_diverged_copy(&self) -> Result<bool, Error> {
        Ok(is_fixed(&self.options.data_dir) && !self.diverged_copies()?.is_empty())
    }

    /// Whether this data was already copied.
    ///
    /// # Errors
    /// A file operation failed.
    pub async fn has_diverged_copy(&self, of: (Incarnation, WalEnd)) -> Result<bool, Error> {
        let data = self.clone();
        let search = move || -> Result<bool, Error> {
            for copy in data.diverged_copies()? {
                let text = durable_file::read(&Path::new(&copy.path).join(ORIGIN_FILE))?;
                if text == Some(origin(of)) {
                    return Ok(true);
                }
            }
            Ok(false)
        };
        durable_file::blocking(search).await?
    }

    /// Checks that a copy fits, after deleting an incomplete one. The server may be running.
    ///
    /// # Errors
    /// [`Error::NoSpace`], or a file operation failed.
    pub async fn require_space_for_diverged_copy(&self) -> Result<(), Error> {
        let (data, staging) = (self.options.data_dir.clone(), self.diverged_path(STAGING));
        let check = move || -> Result<(), Error> {
            remove_tree(&staging)?;
            let needs_bytes = list(&data)?.iter().map(Item::bytes).sum::<u64>() + RESERVE_BYTES;
            let has_bytes = FreeSpace::of(&data).map_err(Error::UnknownSpace)?.bytes;
            if needs_bytes > has_bytes {
                return Err(Error::NoSpace {
                    needs_bytes,
                    has_bytes,
                });
            }
            Ok(())
        };
        durable_file::blocking(check).await?
    }

    fn diverged_path(&self, suffix: &str) -> PathBuf {
        let path = DataDirSlot::Diverged.path_for(&self.options.data_dir);
        with_suffix(&path, suffix)
    }
}

impl Postgres {
    /// Copies the stopped server's data durably, and returns the copy's path. `index` and
    /// `at_unix_ms` are those of [`DivergedCopy`].
    ///
    /// # Errors
    /// [`Error::NoSpace`], the server is running, or a file operation failed. No copy is left then.
    pub async fn copy_diverged(
        &self,
        of: (Incarnation, WalEnd),
        (index, at_unix_ms): (u64, u64),
        progress: &watch::Sender<Progress>,
    ) -> Result<PathBuf, Error> {
        let _lock = self.inner.change_lock.lock().await;
        self.postmaster().require_stopped().await?;
        let staging = self.data().diverged_path(STAGING);
        let path = self.data().diverged_path(&format!("-{index}-{at_unix_ms}"));
        let Err(error) = self.stage_copy(&staging, of, progress).await else {
            fs::rename(&staging, &path).map_err(Error::file("rename", &staging))?;
            sync(path.parent().unwrap_or(Path::new("/")))?;
            return Ok(path);
        };
        durable_file::blocking(move || remove_tree(&staging)).await??;
        let is_full = matches!(&error, Error::File { source, .. }
            if matches!(source.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded));
        if !is_full {
            return Err(error);
        }
        let free = FreeSpace::of(&self.options().data_dir).map_err(|_| error)?;
        let total_bytes = progress.borrow().total_bytes.unwrap_or(0);
        Err(Error::NoSpace {
            needs_bytes: total_bytes + RESERVE_BYTES,
            has_bytes: free.bytes,
        })
    }

    /// Works one file at a time, so that it can be cancelled.
    async fn stage_copy(
        &self,
        staging: &Path,
        of: (Incarnation, WalEnd),
        progress: &watch::Sender<Progress>,
    ) -> Result<(), Error> {
        let control = self.control().read().await?;
        let (data, root, owner) = (
            self.options().data_dir.clone(),
            staging.to_owned(),
            self.owner(),
        );
        let items = durable_file::blocking(move || remove_tree(&root).and_then(|()| list(&data)));
        let items = items.await??;
        let total_bytes = Some(items.iter().map(Item::bytes).sum::<u64>());
        let mut done_bytes = 0;
        for item in items.clone() {
            progress.send_replace(Progress {
                done_bytes,
                total_bytes,
            });
            done_bytes += item.bytes();
            let root = staging.to_owned();
            durable_file::blocking(move || item.create(&root, owner)).await??;
        }
        let root = staging.to_owned();
        let finish = move || -> Result<(), Error> {
            items.iter().try_for_each(|item| item.sync(&root))?;
            write_configuration(&root, &control, of.1.timeline, owner)?;
            durable_file::write(&root.join(ORIGIN_FILE), origin(of).as_bytes(), owner)
        };
        durable_file::blocking(finish).await?
    }

    /// Deletes the copies made before log index `before`, and whatever an interrupted copy or
    /// deletion has left. Returns the paths of the deleted copies. Blocks.
    ///
    /// # Errors
    /// A file operation failed.
    pub fn discard_diverged(&self, before: u64) -> Result<Vec<String>, Error> {
        let (staging, trash) = (
            self.data().diverged_path(STAGING),
            self.data().diverged_path(TRASH),
        );
        remove_tree(&trash)?;
        // A copy in progress holds the lock.
        if staging.exists()
            && let Ok(_lock) = self.inner.change_lock.try_lock()
        {
            fs::rename(&staging, &trash).map_err(Error::file("rename", &staging))?;
        }
        remove_tree(&trash)?;
        let mut removed = Vec::new();
        for copy in self.data().diverged_copies()? {
            if copy.index < before {
                let path = Path::new(&copy.path);
                fs::rename(path, &trash).map_err(Error::file("rename", path))?;
                remove_tree(&trash)?;
                removed.push(copy.path);
            }
        }
        Ok(removed)
    }
}

/// Parses a path of the form `PREFIX INDEX-TIME`.
fn parse_copy(prefix: &str, path: String) -> Option<DivergedCopy> {
    let (index, at_unix_ms) = path.strip_prefix(prefix)?.split_once('-')?;
    let (index, at_unix_ms) = (index.parse().ok()?, at_unix_ms.parse().ok()?);
    let origin = fs::read_to_string(Path::new(&path).join(ORIGIN_FILE));
    Some(DivergedCopy {
        end: origin.ok().and_then(|text| end_in_origin(&text)),
        path,
        index,
        at_unix_ms,
    })
}

/// The content of [`ORIGIN_FILE`], which is a stored format.
fn origin((incarnation, WalEnd { timeline, lsn }): (Incarnation, WalEnd)) -> String {
    format!("incarnation {incarnation}, end of WAL {lsn} on timeline {timeline}\n")
}

fn end_in_origin(text: &str) -> Option<WalEnd> {
    let (_, end) = text.trim_end().split_once("end of WAL ")?;
    let (lsn, timeline) = end.split_once(" on timeline ")?;
    Some(WalEnd {
        timeline: TimelineId(timeline.parse().ok()?),
        lsn: lsn.parse().ok()?,
    })
}

/// Everything that a copy of `data` consists of, each directory before its contents.
fn list(data: &Path) -> Result<Vec<Item>, Error> {
    let mut items = Vec::new();
    list_into(&mut items, data, Path::new(""))?;
    Ok(items)
}

fn list_into(items: &mut Vec<Item>, from: &Path, to: &Path) -> Result<(), Error> {
    items.push(Item::Directory(to.to_owned()));
    let is_wanted = |entry: &walkdir::DirEntry| {
        let name = entry.file_name().to_string_lossy();
        !is_ignorable(&name) && name != PID_FILE
    };
    for entry in WalkDir::new(from)
        .min_depth(1)
        .into_iter()
        .filter_entry(is_wanted)
    {
        let entry = entry.map_err(|error| Error::file("list", from)(error.into()))?;
        let source = entry.path();
        let path = to.join(source.strip_prefix(from).unwrap_or(source));
        let kind = entry.file_type();
        if kind.is_dir() {
            items.push(Item::Directory(path));
        } else if kind.is_file() {
            // A running server may have removed the file. It is copied only from a stopped one.
            let bytes = entry.metadata().map_or(0, |meta| meta.len());
            let source = source.to_owned();
            items.push(Item::File {
                source,
                path,
                bytes,
            });
        } else if path == Path::new("pg_wal") {
            list_into(items, source, &path)?;
        } else if path.parent() == Some(Path::new("pg_tblspc")) {
            let home = Path::new(TABLESPACES).join(entry.file_name());
            items.push(Item::Directory(PathBuf::from(TABLESPACES)));
            list_into(items, source, &home)?;
            let target = Path::new("..").join(home);
            items.push(Item::Link { target, path });
        } else if kind.is_symlink() {
            let target = fs::read_link(source).map_err(Error::file("read", source))?;
            items.push(Item::Link { target, path });
        }
    }
    Ok(())
}

/// Replaces the configuration, so that the copy neither connects to the cluster nor replays the other
/// site's timeline. The socket is inside the copy, which only its owner can enter.
fn write_configuration(
    root: &Path,
    control: &ControlData,
    timeline: TimelineId,
    owner: Owner,
) -> Result<(), Error> {
    let mut settings = format!(
        "# Written by clusterd. This copy of diverged data starts as a read-only server.\n\
         listen_addresses = ''\n\
         unix_socket_directories = '.'\n\
         recovery_target_timeline = '{timeline}'\n"
    );
    for (name, value) in &control.recovery_parameters {
        let _ = writeln!(settings, "{name} = {value}");
    }
    for (name, text) in [
        ("postgresql.conf", settings.as_str()),
        (AUTO_CONF, ""),
        ("pg_hba.conf", "local all all trust\n"),
        ("pg_ident.conf", ""),
    ] {
        let path = root.join(name);
        if path.symlink_metadata().is_ok() {
            let saved = with_suffix(&path, ".saved");
            fs::rename(&path, saved).map_err(Error::file("rename", &path))?;
        }
        durable_file::write(&path, text.as_bytes(), owner)?;
    }
    durable_file::write(&root.join(STANDBY_SIGNAL), b"", owner)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_complete_copies_are_listed() {
        let parse = |path: &str| parse_copy("/pg/data.diverged-", path.to_owned());
        let copy = parse("/pg/data.diverged-41-1700000000000").expect("a copy");
        assert_eq!((copy.index, copy.at_unix_ms), (41, 1_700_000_000_000));
        for other in [
            "/pg/data",
            "/pg/data.diverged-new",
            "/pg/data.diverged-41-7.mine",
        ] {
            assert_eq!(parse(other), None, "{other}");
        }
    }

    #[test]
    fn copy_contains_linked_wal_and_tablespaces() {
        let directory = tempfile::tempdir().expect("temporary directory");
        let at = |path: &str| directory.path().join(path);
        for path in ["data/pg_tblspc", "wal", "fast/PG_15_1", "fast/lost+found"] {
            fs::create_dir_all(at(path)).expect("made");
        }
        for path in [
            "data/PG_VERSION",
            "data/postmaster.pid",
            "wal/1",
            "fast/PG_15_1/2",
        ] {
            fs::write(at(path), path).expect("written");
        }
        symlink(at("wal"), at("data/pg_wal")).expect("linked");
        symlink(at("fast"), at("data/pg_tblspc/16384")).expect("linked");
        let owner = Owner {
            uid: 0,
            gid: 0,
            is_other_user: false,
        };
        for item in list(&at("data")).expect("listed") {
            item.create(&at("new"), owner).expect("copied");
            item.sync(&at("new")).expect("synced");
        }
        fs::rename(at("new"), at("copy")).expect("renamed");
        for original in ["data", "wal", "fast"] {
            fs::remove_dir_all(at(original)).expect("removed");
        }
        for path in ["PG_VERSION", "pg_wal/1", "pg_tblspc/16384/PG_15_1/2"] {
            assert!(at("copy").join(path).is_file(), "{path}");
        }
        for path in ["postmaster.pid", "pg_tblspc/16384/lost+found"] {
            assert!(!at("copy").join(path).exists(), "{path}");
        }
    }
}
