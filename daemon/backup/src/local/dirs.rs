//! Creates, inspects and empties local directory trees.

use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::Path;

use cluster_host::files::if_exists;
use walkdir::os::unix::MetadataExt as _;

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
    if_exists(result).map_err(Error::file("remove", path))?;
    Ok(())
}

/// Estimates the disk space that replacing the files below `dir` frees. Holes and files with other
/// hard links do not count.
pub fn allocated_bytes(dir: &Path) -> u64 {
    let entries = walkdir::WalkDir::new(dir).into_iter().flatten();
    let files = entries.filter_map(|entry| entry.metadata().ok());
    let own = files.filter(|file| file.is_file() && file.nlink() == 1);
    own.map(|file| file.blocks() * 512).sum()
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
