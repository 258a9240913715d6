//! Which files make up the configuration of `clusterd`, and how they are merged.

use std::io;
use std::path::{Path, PathBuf};

use toml::{Table, Value};

use crate::files;

/// The directory of the files to merge: `path` itself, or `FILE.d` for a file.
pub fn directory(path: &Path) -> PathBuf {
    if path.is_dir() {
        path.to_owned()
    } else {
        path.with_added_extension("d")
    }
}

/// A file and its drop-ins, or the `.toml` files of a directory. A later file overrides an earlier
/// one.
///
/// # Errors
/// The [`directory`] exists but cannot be read.
pub fn list(path: &Path) -> io::Result<Vec<PathBuf>> {
    let directory = directory(path);
    if directory.symlink_metadata().is_err() {
        return Ok(vec![path.to_owned()]);
    }
    let mut found = files::with_extension(&directory, &["toml"])?;
    if directory != path {
        // Editors and configuration management tools create hidden files with the same extension.
        found.retain(|file| {
            let name = file.file_name().unwrap_or_default();
            !name.as_encoded_bytes().starts_with(b".")
        });
        found.insert(0, path.to_owned());
    }
    Ok(found)
}

/// Merges tables key by key. Any other value, including an array, replaces the earlier one.
pub fn merge(into: &mut Table, more: Table) {
    for (key, value) in more {
        match (into.get_mut(&key), value) {
            (Some(Value::Table(existing)), Value::Table(more)) => merge(existing, more),
            (_, value) => drop(into.insert(key, value)),
        }
    }
}
