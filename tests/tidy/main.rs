//! Checks on the repository itself: module layers, source conventions and documentation.

mod commands;
mod cycles;
mod docs;
mod features;
mod host;
mod imports;
mod mutants;
mod reference;
mod sources;
mod suites;

use std::fs;
use std::path::{Path, PathBuf};

/// Larger files are assumed to be binary. Unit: bytes.
const LARGEST_TEXT: u64 = 1024 * 1024;

fn repository() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .parent()
        .expect("the package is in the workspace")
        .to_path_buf()
}

/// Returns the relative path of every file outside the top-level `target` and `.git`.
fn files() -> Vec<PathBuf> {
    fn walk(root: &Path, folder: &Path, found: &mut Vec<PathBuf>) {
        for entry in fs::read_dir(folder).into_iter().flatten().flatten() {
            let path = entry.path();
            let name = entry.file_name().to_string_lossy().into_owned();
            if path.is_dir() {
                if folder != root || name != "target" && name != ".git" {
                    walk(root, &path, found);
                }
            } else if let Ok(relative) = path.strip_prefix(root)
                && entry
                    .metadata()
                    .is_ok_and(|entry| entry.len() < LARGEST_TEXT)
            {
                found.push(relative.to_path_buf());
            }
        }
    }
    let (root, mut found) = (repository(), Vec::new());
    walk(&root, &root, &mut found);
    found.sort();
    found
}

fn rust_files() -> Vec<PathBuf> {
    let is_rust = |path: &PathBuf| path.extension().is_some_and(|end| end == "rs");
    files().into_iter().filter(is_rust).collect()
}

fn read(path: &Path) -> String {
    let bytes = fs::read(repository().join(path))
        .unwrap_or_else(|error| panic!("could not read {}: {error}", path.display()));
    String::from_utf8_lossy(&bytes).into_owned()
}
