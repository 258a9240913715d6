//! Finds unexpected errors in the members' logs, and keeps the logs of failed tests.

use std::fs;
use std::path::{Path, PathBuf};

use crate::programs::target_folder;

/// The ERROR and panic lines of a daemon's log that contain none of the `expected` texts.
pub fn unexpected_errors(log: &str, expected: &[String]) -> Vec<String> {
    log.lines()
        .filter(|line| line.contains(" ERROR ") || line.contains("panicked at"))
        .filter(|line| !line.contains(" ERROR openraft"))
        .filter(|line| !expected.iter().any(|text| line.contains(text.as_str())))
        .map(str::to_owned)
        .collect()
}

/// The last lines of a log.
pub fn tail(log: &Path, lines: usize) -> String {
    let text = fs::read(log).unwrap_or_default();
    let text = String::from_utf8_lossy(&text);
    let all: Vec<&str> = text.lines().collect();
    all[all.len().saturating_sub(lines)..].join("\n")
}

/// Copies logs and configuration files, but no data, to a permanent directory, and returns its
/// path.
pub fn keep(folder: &Path, name: &str) -> PathBuf {
    let kept = target_folder().join("test-logs").join(name);
    // Best effort, because the test has already failed.
    let _ = fs::remove_dir_all(&kept);
    let _ = fs::create_dir_all(&kept);
    copy_texts(folder, &kept, 0);
    kept
}

fn copy_texts(from: &Path, to: &Path, depth: usize) {
    for entry in fs::read_dir(from).into_iter().flatten().flatten() {
        let (path, name) = (entry.path(), entry.file_name());
        let name = name.to_string_lossy();
        let is_text = [".log", ".toml", ".conf", ".cfg", ".json"]
            .iter()
            .any(|end| name.ends_with(end))
            || name.contains("log");
        if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
            if depth < 4 && name != "volume" && name != "raft" {
                let below = to.join(name.as_ref());
                if fs::create_dir_all(&below).is_ok() {
                    copy_texts(&path, &below, depth + 1);
                    // Removes the directory only if it is empty.
                    let _ = fs::remove_dir(&below);
                }
            }
        } else if is_text {
            let _ = fs::copy(&path, to.join(name.as_ref()));
        }
    }
}
