//! Reads, lists, measures and syncs files and directories.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use walkdir::WalkDir;

/// `None` if the operation failed because the file does not exist.
pub fn if_exists<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        other => other.map(Some),
    }
}

/// Like [`if_exists`], and also `None` if the path leads through a file instead of a directory.
pub fn if_resolves<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotADirectory => Ok(None),
        other => if_exists(other),
    }
}

/// Reads text in an unknown encoding. Invalid bytes are replaced: never write it back.
pub fn read_lossy(path: &Path) -> io::Result<String> {
    Ok(String::from_utf8_lossy(&fs::read(path)?).into_owned())
}

/// Opens a regular file. A log may be a pipe to a log shipper, where reading would block or steal
/// messages.
pub fn open_regular(path: &Path) -> io::Result<File> {
    if !path.metadata()?.is_file() {
        return Err(io::Error::other("it is not a regular file"));
    }
    File::open(path)
}

/// The entries of a directory in name order. A listing that fails half-way is an error.
pub fn list(directory: &Path) -> io::Result<Vec<PathBuf>> {
    let entries = fs::read_dir(directory)?.map(|entry| Ok(entry?.path()));
    let mut paths: Vec<PathBuf> = entries.collect::<io::Result<_>>()?;
    paths.sort();
    Ok(paths)
}

/// Like [`list`], for the entries with one of these extensions.
pub fn with_extension(directory: &Path, extensions: &[&str]) -> io::Result<Vec<PathBuf>> {
    let mut paths = list(directory)?;
    paths.retain(|path| {
        let own = path.extension().unwrap_or_default();
        extensions.iter().any(|wanted| own == *wanted)
    });
    Ok(paths)
}

/// The names of the entries in [`list`], except those that are not UTF-8.
pub fn names(directory: &Path) -> io::Result<Vec<String>> {
    let name = |path: PathBuf| Some(path.file_name()?.to_str()?.to_owned());
    Ok(list(directory)?.into_iter().filter_map(name).collect())
}

/// Estimates the size of the files below a directory. Skips unreadable
/// entries, and does not follow links below `dir`.
pub fn bytes_below(dir: &Path) -> u64 {
    let entries = WalkDir::new(dir).min_depth(1).into_iter().flatten();
    entries
        .filter(|entry| !entry.file_type().is_dir())
        .filter_map(|entry| entry.metadata().ok())
        .map(|metadata| metadata.len())
        .sum()
}

/// Removes a file, a link or a directory tree, if it exists.
pub fn remove_tree(path: &Path) -> io::Result<()> {
    match if_exists(path.symlink_metadata())? {
        Some(found) if found.is_dir() => fs::remove_dir_all(path),
        Some(_) => fs::remove_file(path),
        None => Ok(()),
    }
}

/// The directory that contains `path`; `.` for a bare name.
pub(crate) fn parent(path: &Path) -> &Path {
    let parent = path.parent().filter(|it| !it.is_empty());
    parent.unwrap_or(Path::new("."))
}

/// Makes a file's content or a directory's entries durable.
pub fn sync(path: &Path) -> io::Result<()> {
    File::open(path)?.sync_all()
}

/// Makes the creation, renaming or removal of `path` durable.
pub fn sync_parent(path: &Path) -> io::Result<()> {
    sync(parent(path))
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
