//! File operations for staging directories.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};

use crate::run::capture_stdout;

/// Lists the files under a directory recursively, in sorted order.
pub fn files_below(folder: &Path) -> Result<Vec<PathBuf>> {
    let mut found = Vec::new();
    let entries =
        fs::read_dir(folder).with_context(|| format!("could not list {}", folder.display()))?;
    for entry in entries {
        let path = entry?.path();
        if path.is_dir() {
            found.extend(files_below(&path)?);
        } else {
            found.push(path);
        }
    }
    found.sort();
    Ok(found)
}

/// Creates an empty directory, replacing any existing one.
pub fn recreate(folder: &Path) -> Result<()> {
    if folder.exists() {
        fs::remove_dir_all(folder)
            .with_context(|| format!("could not remove {}", folder.display()))?;
    }
    fs::create_dir_all(folder).with_context(|| format!("could not create {}", folder.display()))
}

/// Creates the directory that will hold `file`.
pub fn create_parent(file: &Path) -> Result<()> {
    let folder = file.parent().unwrap_or(file);
    fs::create_dir_all(folder).with_context(|| format!("could not create {}", folder.display()))
}

/// Copies a file and sets its mode.
pub fn copy(from: &Path, to: &Path, mode: u32) -> Result<()> {
    create_parent(to)?;
    fs::copy(from, to).with_context(|| format!("could not copy {}", from.display()))?;
    fs::set_permissions(to, fs::Permissions::from_mode(mode))
        .with_context(|| format!("could not set the permissions of {}", to.display()))
}

/// Copies a directory recursively. No copy is executable.
pub fn copy_tree(from: &Path, to: &Path) -> Result<()> {
    for file in files_below(from)? {
        copy(&file, &to.join(file.strip_prefix(from)?), 0o644)?;
    }
    Ok(())
}

/// Writes a text file, and creates its directory.
pub fn write(path: &Path, text: &str) -> Result<()> {
    create_parent(path)?;
    fs::write(path, text).with_context(|| format!("could not write {}", path.display()))
}

/// Returns the output of `md5sum` or `sha256sum` for `files`, with paths relative to `folder`.
pub fn checksum(program: &str, folder: &Path, files: &[PathBuf]) -> Result<String> {
    let mut command = Command::new(program);
    command.arg("--").current_dir(folder);
    for file in files {
        command.arg(file.strip_prefix(folder)?);
    }
    capture_stdout(command)
}
