//! Inspects, moves, copies and removes directory trees.

use std::fs;
use std::io;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use cluster_backup::local::layout::Layout;
use cluster_backup::local::mounts::{is_mount_point, resolve};
use cluster_core::features::restore::state::tablespace::{is_ignorable, work_dir};
use cluster_host::files;
use cluster_host::user::Owner;
use rustix::fs::{Access, access};
use rustix::io::Errno;

use crate::marker::STANDBY_SIGNAL;
use crate::{Error, durable_file};

/// Whether a directory must stay where it is while its contents are replaced. A mount point cannot be
/// renamed, nor a directory in another user's, and renaming a link would leave its target behind.
pub(crate) fn is_fixed(path: &Path) -> bool {
    let is_protected = |parent| access(parent, Access::WRITE_OK) == Err(Errno::ACCESS);
    is_mount_point(path)
        || path.components().as_path().is_symlink()
        || path.parent().is_some_and(is_protected)
}

/// Whether a directory is missing, or contains only `lost+found` and our staging directories.
pub(crate) fn has_no_data(path: &Path) -> bool {
    match fs::read_dir(path) {
        Ok(entries) => entries
            .flatten()
            .map(|entry| entry.file_name())
            .all(|name| is_ignorable(&name.to_string_lossy())),
        Err(error) => error.kind() == io::ErrorKind::NotFound,
    }
}

pub(crate) fn remove_tree(path: &Path) -> Result<(), Error> {
    files::remove_tree(path).map_err(Error::file("remove", path))
}

/// Renames a directory, or moves its contents if one path is inside the other. A missing or empty
/// source counts as already moved.
pub(crate) fn move_directory(from: &Path, to: &Path) -> Result<(), Error> {
    if has_no_data(from) {
        return Ok(());
    }
    if from.starts_with(to) || to.starts_with(from) {
        fs::create_dir_all(to).map_err(Error::file("create", to))?;
        move_contents(from, to).map_err(Error::file("move", from))?;
        if from.starts_with(to) {
            fs::remove_dir(from).map_err(Error::file("remove", from))?;
        }
        return Ok(());
    }
    fs::rename(from, to).map_err(Error::file("rename", from))?;
    let parent = to.parent().unwrap_or(Path::new("/"));
    durable_file::sync(parent)
}

/// Moves all entries except `lost+found` and our staging directories. If this is interrupted, either
/// part may be startable, so both have `standby.signal`.
pub(crate) fn move_contents(from: &Path, to: &Path) -> io::Result<()> {
    if from.join(STANDBY_SIGNAL).exists() {
        fs::File::create(to.join(STANDBY_SIGNAL))?;
        files::sync(to)?;
    }
    for entry in with_signal_last(fs::read_dir(from)?) {
        let name = entry.file_name();
        if is_ignorable(&name.to_string_lossy()) {
            continue;
        }
        fs::rename(entry.path(), to.join(&name))?;
    }
    files::sync(to)
}

/// The order in which to take entries out of a directory, so that the rest never starts as a primary.
pub(super) fn with_signal_last(entries: fs::ReadDir) -> Vec<fs::DirEntry> {
    let mut entries: Vec<_> = entries.flatten().collect();
    entries.sort_by_key(|entry| entry.file_name() == STANDBY_SIGNAL);
    entries
}

/// Copies a directory tree and fsyncs each file.
pub(super) fn copy_tree(from: &Path, to: &Path, owner: Owner) -> Result<(), Error> {
    for source in files::list(from).map_err(Error::file("list", from))? {
        let target = to.join(source.file_name().unwrap_or_default());
        if source.is_dir() {
            durable_file::make_directory(&target, owner)?;
            copy_tree(&source, &target, owner)?;
            continue;
        }
        let copied = fs::copy(&source, &target).and_then(|_| fs::File::open(&target)?.sync_all());
        let copied = copied.and_then(|()| owner.chown(&target));
        copied.map_err(Error::file("copy", &source))?;
    }
    Ok(())
}

/// Updates the links of a data directory to WAL and tablespace directories that were moved.
pub(crate) fn relink(data_dir: &Path, renamed: &[(PathBuf, PathBuf)]) -> Result<(), Error> {
    let layout = Layout::read(data_dir).map_err(Error::file("read the layout of", data_dir))?;
    for location in layout.locations() {
        let (link, target) = (&location.entry, resolve(&location.path));
        let found = renamed.iter().find(|(was, _)| resolve(was) == target);
        if let Some((_, now)) = found.filter(|_| *link != location.path) {
            // The link is the only record of the location, so it must survive a crash.
            let new = work_dir(data_dir, "link");
            remove_tree(&new)?;
            symlink(now, &new)
                .and_then(|()| fs::rename(&new, link))
                .and_then(|()| files::sync(link.parent().unwrap_or(data_dir)))
                .map_err(Error::file("link", link))?;
        }
    }
    Ok(())
}

/// The path next to `path` whose name has `suffix` appended.
pub(super) fn with_suffix(path: &Path, suffix: &str) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(suffix);
    PathBuf::from(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_parts_of_an_interrupted_move_have_standby_signal() -> io::Result<()> {
        let (from, to) = (tempfile::tempdir()?, tempfile::tempdir()?);
        let parts = [from.path(), to.path()];
        fs::write(from.path().join(STANDBY_SIGNAL), "")?;
        for part in parts {
            fs::create_dir_all(part.join("base/1"))?;
        }
        assert!(move_contents(from.path(), to.path()).is_err());
        assert!(parts.iter().all(|part| part.join(STANDBY_SIGNAL).exists()));
        Ok(())
    }
}
