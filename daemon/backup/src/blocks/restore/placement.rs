//! Prepares the destination of a restore, so that it holds only directories and files of the backup.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use cluster_host::files::{self, if_exists, remove_tree};
use rustix::fs::OFlags;

use crate::Error;
use crate::blocks::source::database_of;
use crate::blocks::{CONTROL, failed};
use crate::format::packed::{FileEntry, FileList, decode_path, encode_name};
use crate::format::tablespaces::TablespaceDirs;
use crate::local::dirs::{is_content, make_private};
use crate::local::mounts::is_mount_point;
use crate::local::volume;
use crate::unpack::{tablespaces, within};

/// Where a backup is restored, and what can be used there.
#[derive(Clone, Debug, Default)]
pub struct Placement {
    /// The data directory. Its matching blocks are kept, and everything else is removed.
    pub into: PathBuf,
    /// The tablespace directories, which are treated alike.
    pub tablespaces: TablespaceDirs,
    /// Names in `into` that are not removed.
    pub keep: Vec<String>,
    /// A data directory to copy matching blocks from. It is only read, and may be in use or damaged.
    pub donor: Option<PathBuf>,
    /// The databases whose relation files become sparse files of zeros.
    pub omitted: BTreeSet<u32>,
    /// Whether writes are discarded. `into` is then the donor.
    pub is_rehearsal: bool,
}

impl Placement {
    pub(super) fn is_omitted(&self, file: &FileEntry) -> bool {
        !self.omitted.is_empty()
            && database_of(&file.path).is_some_and(|oid| self.omitted.contains(&oid))
    }

    /// Opens or creates a file of the destination, and passes it to `work`.
    pub(super) fn write<T>(
        &self,
        file: &FileEntry,
        work: impl FnOnce(&File) -> io::Result<T>,
    ) -> Result<T, Error> {
        let path = match self.is_rehearsal {
            true => PathBuf::from("/dev/null"),
            false => self.path(&file.path)?,
        };
        let mut options = File::options();
        options.read(true).write(true).create(true).truncate(false);
        options
            .mode(mode(file))
            .custom_flags(OFlags::NOFOLLOW.bits() as i32);
        options
            .open(&path)
            .and_then(|file| work(&file))
            .map_err(failed("write", &path))
    }

    fn path(&self, name: &str) -> Result<PathBuf, Error> {
        within(&self.into, &decode_path(name)).map_err(failed("unpack into", &self.into))
    }

    pub(super) fn open_donor(&self, file: &FileEntry) -> Option<File> {
        let path = within(self.donor.as_ref()?, &decode_path(&file.path)).ok()?;
        // A restore would not keep a file that is shared with another directory.
        let is_own = || {
            let is_inside = path
                .canonicalize()
                .ok()?
                .starts_with(self.into.canonicalize().ok()?);
            Some(is_inside && path.metadata().ok()?.nlink() == 1)
        };
        if self.is_rehearsal && !is_own()? {
            return None;
        }
        // Opening a FIFO would block.
        let flags = OFlags::NOFOLLOW | OFlags::NONBLOCK;
        File::options()
            .read(true)
            .custom_flags(flags.bits() as i32)
            .open(path)
            .ok()
    }

    /// Removes every link and all that is not in `list`. Returns the paths of the remaining files.
    pub(super) fn clear(&self, list: &FileList) -> Result<BTreeSet<String>, Error> {
        make_private(&self.into)?;
        // Without it, PostgreSQL refuses to start on a half-restored directory.
        let control = self.into.join(CONTROL);
        if !self.into.join("global").is_symlink() && control.is_file() {
            fs::remove_file(&control)
                .and_then(|()| files::sync_parent(&control))
                .map_err(failed("remove", &control))?;
        }
        let mut existing = BTreeSet::new();
        self.sweep(&self.into, "", list, &mut existing)
            .map_err(failed("clear", &self.into))?;
        for (oid, dir) in &self.tablespaces {
            if dir.is_symlink() {
                fs::remove_file(dir).map_err(failed("remove", dir))?;
            }
            make_private(dir)?;
            self.sweep(dir, &format!("pg_tblspc/{oid}/"), list, &mut existing)
                .map_err(failed("clear", dir))?;
        }
        Ok(existing)
    }

    fn sweep(
        &self,
        dir: &Path,
        prefix: &str,
        list: &FileList,
        existing: &mut BTreeSet<String>,
    ) -> io::Result<()> {
        for entry in dir.read_dir()?.filter(is_content) {
            let entry = entry?;
            let (path, name) = (
                entry.path(),
                format!("{prefix}{}", encode_name(entry.file_name())),
            );
            let Some(found) = if_exists(entry.metadata())?.filter(|_| !self.keep.contains(&name))
            else {
                continue;
            };
            let file = list.file(&name).filter(|file| !self.is_omitted(file));
            if found.is_dir() && self.tablespaces.values().any(|dir| *dir == path) {
                // It has a sweep of its own.
            } else if found.is_dir() && self.is_needed(&path, &name, list) {
                self.sweep(&path, &format!("{name}/"), list, existing)?;
            } else if let Some(file) = file
                && adopt(&path, &found, file)
            {
                existing.insert(name);
            } else {
                remove_tree(&path)?;
            }
        }
        Ok(())
    }

    fn is_needed(&self, dir: &Path, name: &String, list: &FileList) -> bool {
        list.directories.binary_search(name).is_ok() && !self.is_link(name)
            || self
                .tablespaces
                .values()
                .any(|inner| inner.starts_with(dir))
            || is_mount_point(dir)
    }

    fn is_link(&self, name: &str) -> bool {
        name.strip_prefix("pg_tblspc/")
            .is_some_and(|oid| self.tablespaces.contains_key(oid))
    }

    /// Also creates the directories and the omitted files. Returns the files that have content to compare.
    pub(super) fn prepare(&self, list: &FileList) -> Result<BTreeSet<String>, Error> {
        let mut existing = self.clear(list)?;
        // With the links in place, one kind of path reaches every file.
        make_private(&self.into.join("pg_tblspc"))?;
        tablespaces::link(&self.tablespaces, &self.into)?;
        for name in &list.directories {
            make_private(&self.path(name)?)?;
        }
        let mut can_clone = true;
        for file in &list.files {
            if self.is_omitted(file) {
                self.write(file, |to| to.set_len(file.size))?;
            } else if can_clone
                && !existing.contains(&file.path)
                && let Some(donor) = self.open_donor(file)
            {
                // On XFS and Btrfs, the unchanged blocks then take neither time nor space.
                can_clone = self.write(file, |to| {
                    let is_cloned = rustix::fs::ioctl_ficlone(to, &donor).is_ok();
                    to.set_len(file.size).map(|()| is_cloned)
                })?;
                existing.insert(file.path.clone());
            }
        }
        Ok(existing)
    }

    pub(super) fn sync(&self) -> Result<(), Error> {
        let mut dirs = self.tablespaces.values().chain([&self.into]);
        dirs.try_for_each(|dir| volume::sync(dir).map_err(failed("sync", dir)))
    }
}

fn mode(file: &FileEntry) -> u32 {
    file.mode & 0o777 | 0o600
}

/// Gives an existing file its mode and cuts it to its size. Returns false if it must be replaced:
/// writing to a file with several links would change another directory too.
fn adopt(path: &Path, found: &fs::Metadata, file: &FileEntry) -> bool {
    let adjust = || {
        let flags = OFlags::NOFOLLOW.bits() as i32;
        let opened = File::options()
            .read(true)
            .write(true)
            .custom_flags(flags)
            .open(path)?;
        if found.mode() & 0o7777 != mode(file) {
            rustix::fs::fchmod(&opened, rustix::fs::Mode::from_raw_mode(mode(file)))?;
        }
        if found.len() > file.size {
            opened.set_len(file.size)?;
        }
        io::Result::Ok(())
    };
    found.is_file() && found.nlink() == 1 && adjust().is_ok()
}
