//! File operations that are durable when they return.

use std::fs::{self, File};
use std::io;
use std::path::Path;

use cluster_host::files;
use walkdir::WalkDir;

/// Creates a directory and its parents durably, unless it exists.
pub fn create_dir(path: &Path) -> io::Result<()> {
    if path.is_dir() {
        return Ok(());
    }
    if let Some(parent) = path.parent()
        && !parent.is_empty()
    {
        create_dir(parent)?;
    }
    match fs::create_dir(path) {
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => return Err(error),
        _ => {}
    }
    files::sync(path)?;
    files::sync_parent(path)
}

/// Fsyncs a directory and everything in it.
pub fn sync_tree(path: &Path) -> io::Result<()> {
    for entry in WalkDir::new(path).contents_first(true) {
        File::open(entry?.path())?.sync_all()?;
    }
    Ok(())
}
