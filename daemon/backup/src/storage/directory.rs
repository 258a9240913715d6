//! Writes objects into a directory repository: private, durable, and never over an existing one.
//!
//! The object store library would apply the umask, overwrite in multipart uploads, and recreate a
//! repository that has disappeared.

use std::fs::{self, DirBuilder, File, Metadata, Permissions};
use std::io::{self, ErrorKind, Write as _};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};

use cluster_host::files::if_exists;
use rustix::fs::{Mode, OFlags};

use crate::format::names;
use crate::local::owner::as_owner_of;
use crate::local::pinned::Pinned;
use crate::{Error, Put};

const SETGID: u32 = 0o2000;

/// Runs `work` on the object `name`, with the path of the repository to use. Root keeps its rights
/// only in directories that it owns.
fn in_repository<T: Send>(
    root: &Path,
    name: &str,
    work: impl FnOnce(&Path) -> io::Result<T> + Send,
) -> io::Result<T> {
    let folder = Path::new(name).parent().unwrap_or(Path::new(""));
    if let Ok(Some(pinned)) = Pinned::open(root, false)
        && pinned.belongs_to_root(folder)?
    {
        return work(pinned.path());
    }
    as_owner_of(&root.join(folder), || work(root))
}

/// Creates the object `name` below `root`. `write` returns false to abandon it. Root acts as the
/// directory's owner, so the members can also read a pin or lease that root writes.
pub(crate) fn create(
    root: &Path,
    name: &str,
    write: impl FnOnce(&mut File) -> io::Result<bool> + Send,
) -> io::Result<Option<Put>> {
    in_repository(root, name, |root| store(root, name, write))
}

/// Deletes the temporary files that killed writers left in `folder`. Listings do not show them.
pub(crate) fn delete_temporary(root: &Path, folder: &str) -> io::Result<()> {
    let files = if_exists(cluster_host::files::names(&root.join(folder)))?;
    let mut temporary = files.iter().flatten().filter(|file| file.ends_with("#0"));
    temporary.try_for_each(|file| delete(root, &format!("{folder}{file}")))
}

/// Deletes the object `name` below `root`, if it exists.
pub(crate) fn delete(root: &Path, name: &str) -> io::Result<()> {
    let removed = in_repository(root, name, |root| {
        let file = root.join(name);
        fs::remove_file(&file)?;
        // Each segment, backup and key has a directory, which goes with its last object.
        if let Some(folder) = file.parent().filter(|_| name.split('/').count() > 3) {
            let _ = fs::remove_dir(folder);
        }
        Ok(())
    });
    if_exists(removed).map(drop)
}

fn store(
    root: &Path,
    name: &str,
    write: impl FnOnce(&mut File) -> io::Result<bool>,
) -> io::Result<Option<Put>> {
    let repository = fs::metadata(root)?;
    let (mut file, parent) = match temporary_file(root, name, &repository) {
        // A deletion has removed the empty directory meanwhile.
        Err(error) if error.kind() == ErrorKind::NotFound => {
            temporary_file(root, name, &repository)?
        }
        created => created?,
    };
    set_access(file.as_file(), &repository, 0o666)?;
    if !write(file.as_file_mut())? {
        return Ok(None);
    }
    file.as_file().sync_all()?;
    let put = match file.persist_noclobber(root.join(name)) {
        Ok(_) => Put::Stored,
        Err(failed) if failed.error.kind() == ErrorKind::AlreadyExists => Put::AlreadyExists,
        Err(failed) => return Err(failed.error),
    };
    File::open(parent)?.sync_all()?;
    Ok(Some(put))
}

/// Creates the directory of an object and a temporary file in it.
fn temporary_file(
    root: &Path,
    name: &str,
    repository: &Metadata,
) -> io::Result<(tempfile::NamedTempFile, PathBuf)> {
    let mut parent = root.to_owned();
    for part in Path::new(name).parent().into_iter().flatten() {
        let directory = parent.join(part);
        match DirBuilder::new().mode(0o700).create(&directory) {
            Ok(()) => {
                let flags = OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
                set_access(
                    &rustix::fs::open(&directory, flags, Mode::empty())?.into(),
                    repository,
                    0o7777,
                )?;
                File::open(&parent)?.sync_all()?;
            }
            Err(error) if error.kind() == ErrorKind::AlreadyExists => {}
            Err(error) => return Err(error),
        }
        parent = directory;
    }
    // The library's listings skip names that end in `#` and a number.
    let file = tempfile::Builder::new().suffix("#0").tempfile_in(&parent)?;
    Ok((file, parent))
}

/// Only the owner has access, and the group if the repository's directory is setgid.
fn mode(root: &Metadata) -> u32 {
    if root.mode() & SETGID == 0 {
        0o700
    } else {
        0o700 | SETGID | root.mode() & 0o070
    }
}

fn set_access(file: &File, root: &Metadata, mask: u32) -> io::Result<()> {
    // It was created private, and some network file systems refuse any change of mode.
    if root.mode() & SETGID != 0 {
        file.set_permissions(Permissions::from_mode(mode(root) & mask))?;
    }
    Ok(())
}

/// Closes a directory that an earlier version created with the process's umask.
pub(crate) fn make_private(root: &Path, name: &str) -> io::Result<()> {
    let flags = OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    in_repository(root, name, |root| {
        let directory = File::from(rustix::fs::open(root.join(name), flags, Mode::empty())?);
        directory.set_permissions(Permissions::from_mode(mode(&fs::metadata(root)?)))
    })
}

/// Creates the repository's own directory.
pub(crate) fn create_root(root: &Path) -> io::Result<()> {
    if root.is_dir() || Pinned::open(root, true)?.is_some() {
        return Ok(());
    }
    DirBuilder::new().recursive(true).mode(0o700).create(root)
}

/// Writes a nameless file in each directory in which `database` gets new entries.
pub(crate) fn probe(root: &Path, database: Option<u64>) -> Result<(), Error> {
    let folders = |parent: &Path| -> Vec<PathBuf> {
        let entries = fs::read_dir(parent).into_iter().flatten().flatten();
        let ours = entries.filter(|entry| !names::is_stray(&entry.file_name().to_string_lossy()));
        ours.map(|entry| entry.path())
            .filter(|path| path.is_dir())
            .collect()
    };
    let own = database.map(|database| root.join(database.to_string()));
    let all = match own.filter(|own| own.exists()) {
        Some(own) => {
            let timeline = folders(&own.join("wal")).into_iter().max();
            folders(&own)
                .into_iter()
                .chain(timeline)
                .chain([own])
                .collect()
        }
        None => vec![root.to_owned()],
    };
    for folder in all {
        let written = tempfile::tempfile_in(&folder).and_then(|mut file| file.write_all(b"probe"));
        if_exists(written).map_err(Error::file("write to", &folder))?;
    }
    Ok(())
}
