//! Inspects, moves, copies and removes directory trees.

use std::fs;
use std::io;
use std::os::unix::fs::{MetadataExt, symlink};
use std::path::{Path, PathBuf};

use cluster_core::model::backup::tablespace::is_ignorable;
use rustix::fs::{AtFlags, CWD, StatxAttributes, StatxFlags, statx};

use crate::postgres::Error;
use crate::postgres::durable_file::{self, Owner};

/// A mount point cannot be renamed. A bind mount may be on the same device as its parent.
pub(crate) fn is_mount_point(path: &Path) -> bool {
    let device = |path: &Path| path.metadata().map(|meta| meta.dev()).ok();
    let devices = device(path).zip(path.parent().and_then(device));
    devices.is_some_and(|(own, parent)| own != parent)
        || mount_attribute(path).unwrap_or_else(|| is_in_mount_table(path))
}

/// Whether `statx` reports a mount point. Before Linux 5.8 it cannot tell.
fn mount_attribute(path: &Path) -> Option<bool> {
    let found = statx(CWD, path, AtFlags::empty(), StatxFlags::empty()).ok()?;
    let attribute = StatxAttributes::MOUNT_ROOT;
    let is_known = found.stx_attributes_mask.contains(attribute);
    is_known.then(|| found.stx_attributes.contains(attribute))
}

fn is_in_mount_table(path: &Path) -> bool {
    let (Ok(path), Ok(table)) = (path.canonicalize(), fs::read("/proc/self/mountinfo")) else {
        return false;
    };
    lists_mount_point(&String::from_utf8_lossy(&table), &path)
}

/// The fifth field of `mountinfo` is the mount point, with four characters escaped in octal.
fn lists_mount_point(table: &str, path: &Path) -> bool {
    let mut escaped = path.to_string_lossy().into_owned();
    for character in ['\\', ' ', '\t', '\n'] {
        escaped = escaped.replace(character, &format!("\\{:03o}", u32::from(character)));
    }
    let mut points = table.lines().filter_map(|line| line.split(' ').nth(4));
    points.any(|point| point == escaped)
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
    let removed = match path.symlink_metadata() {
        Ok(meta) if meta.is_dir() => fs::remove_dir_all(path),
        Ok(_) => fs::remove_file(path),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(error),
    };
    removed.map_err(Error::file("remove", path))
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
    durable_file::sync_directory(parent).map_err(Error::file("fsync", parent))
}

/// Moves all entries except `lost+found` and our staging directories.
pub(crate) fn move_contents(from: &Path, to: &Path) -> io::Result<()> {
    for entry in fs::read_dir(from)?.flatten() {
        let name = entry.file_name();
        if is_ignorable(&name.to_string_lossy()) {
            continue;
        }
        fs::rename(entry.path(), to.join(&name))?;
    }
    durable_file::sync_directory(to)
}

/// Copies a directory tree and fsyncs each file.
pub(super) fn copy_tree(from: &Path, to: &Path, owner: Owner) -> Result<(), Error> {
    for entry in fs::read_dir(from)
        .map_err(Error::file("list", from))?
        .flatten()
    {
        let (source, target) = (entry.path(), to.join(entry.file_name()));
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

/// Updates the symbolic links `pg_wal` and `pg_tblspc/*` of a data directory, which hold absolute
/// paths.
pub(crate) fn relink(data_dir: &Path, renamed: &[(PathBuf, PathBuf)]) -> Result<(), Error> {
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
                .map_err(Error::file("link", &link))?;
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
    fn mount_points_are_found_without_statx() {
        assert!(is_in_mount_table(Path::new("/proc/sys/..")));
        let directory = tempfile::tempdir().expect("temporary directory");
        assert!(!is_in_mount_table(directory.path()));
        let table = "41 31 8:1 /source /srv/my\\040data rw - ext4 /dev/sda1 rw\n";
        assert!(lists_mount_point(table, Path::new("/srv/my data")));
        assert!(!lists_mount_point(table, Path::new("/source")));
    }
}
