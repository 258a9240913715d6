//! Inspects and empties local directory trees.

use std::path::Path;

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
    match std::fs::remove_dir(&path) {
        Err(source) if source.kind() != std::io::ErrorKind::NotFound => Err(Error::File {
            verb: "remove",
            path,
            source,
        }),
        _ => Ok(()),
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
        match entry.file_type()?.is_dir() {
            true => std::fs::remove_dir_all(entry.path())?,
            false => std::fs::remove_file(entry.path())?,
        }
    }
    Ok(())
}

/// The total size of the files below a directory.
pub fn bytes_below(dir: &Path) -> u64 {
    let entries = std::fs::read_dir(dir).into_iter().flatten().flatten();
    let sizes = entries.map(|entry| match entry.metadata() {
        Ok(metadata) if metadata.is_dir() => bytes_below(&entry.path()),
        Ok(metadata) => metadata.len(),
        Err(_) => 0,
    });
    sizes.sum()
}
