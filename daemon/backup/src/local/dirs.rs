//! Creates, inspects and empties local directory trees.

use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::Path;

use walkdir::WalkDir;

use crate::Error;

/// Present in the root of a new file system.
const LOST_AND_FOUND: &str = "lost+found";

/// False for a `lost+found` that is empty, or unreadable and left to [`remove_lost_and_found`].
pub fn is_content(entry: &std::io::Result<std::fs::DirEntry>) -> bool {
    let Ok(entry) = entry else { return true };
    entry.file_name() != LOST_AND_FOUND
        || entry
            .path()
            .read_dir()
            .is_ok_and(|mut files| files.next().is_some())
}

/// Removes `lost+found`, which PostgreSQL's tools cannot read. Fails if it holds recovered files.
pub fn remove_lost_and_found(dir: &Path) -> Result<(), Error> {
    let path = dir.join(LOST_AND_FOUND);
    removed(&path, std::fs::remove_dir(&path))
}

/// The result of removing `path`, where a path that did not exist counts as removed.
pub(crate) fn removed(path: &Path, result: std::io::Result<()>) -> Result<(), Error> {
    match result {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(()),
        other => other.map_err(Error::file("remove", path)),
    }
}

/// Empties a directory without removing it, because it may be a mount point.
pub fn clear(dir: &Path) -> std::io::Result<()> {
    let entries = match std::fs::read_dir(dir) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(()),
        entries => entries?,
    };
    for entry in entries.filter(is_content) {
        let entry = entry?;
        if entry.file_type()?.is_dir() {
            std::fs::remove_dir_all(entry.path())?
        } else {
            std::fs::remove_file(entry.path())?
        }
    }
    Ok(())
}

/// Creates a directory and its parents, and gives it mode 0700.
pub(crate) fn make_private(path: &Path) -> Result<(), Error> {
    let attempt = || -> std::io::Result<()> {
        std::fs::DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(path)?;
        std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o700))
    };
    attempt().map_err(Error::file("create", path))
}

/// Estimates the size of the files below a directory, for progress reports. Skips unreadable
/// entries, and does not follow links below `dir`.
pub fn bytes_below(dir: &Path) -> u64 {
    let entries = WalkDir::new(dir).min_depth(1).into_iter().flatten();
    entries
        .filter(|entry| !entry.file_type().is_dir())
        .filter_map(|entry| entry.metadata().ok())
        .map(|metadata| metadata.len())
        .sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_root_link_is_followed_when_measuring() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = |name: &str| dir.path().join(name);
        std::fs::create_dir_all(path("data/base")).expect("created");
        std::fs::write(path("data/base/1"), [0; 100]).expect("written");
        std::os::unix::fs::symlink("base", path("data/link")).expect("linked");
        std::os::unix::fs::symlink("data", path("root")).expect("linked");
        // The size of a link is the length of its target's name.
        assert_eq!(bytes_below(&path("data")), 104);
        assert_eq!(bytes_below(&path("root")), 104);
        assert_eq!(bytes_below(&path("missing")), 0);
    }
}
