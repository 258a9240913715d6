//! What `/proc` says about another process.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::{fs, io};

use crate::files::{self, if_exists};

/// Whether `directory` is the working directory of a process, as the data directory is of a server.
///
/// # Errors
/// The process or the directory does not exist, or may not be inspected.
pub fn runs_in(pid: i32, directory: &Path) -> io::Result<bool> {
    let found = fs::metadata(format!("/proc/{pid}/cwd"))?;
    let expected = directory.metadata()?;
    Ok((found.dev(), found.ino()) == (expected.dev(), expected.ino()))
}

/// Whether a process exists and is not a zombie. It must be one that this user may inspect.
pub fn is_alive(pid: i32) -> bool {
    Path::new(&format!("/proc/{pid}/cwd")).exists()
}

/// The directory of a process's binary, if it may be inspected.
pub fn bin_dir(pid: i32) -> Option<PathBuf> {
    let program = fs::read_link(format!("/proc/{pid}/exe")).ok()?;
    program.parent().map(Path::to_owned)
}

/// The children of a single-threaded process, in the order in which it started or inherited them.
pub fn children(pid: i32) -> io::Result<Vec<i32>> {
    let text = fs::read_to_string(format!("/proc/{pid}/task/{pid}/children"))?;
    Ok(text
        .split_whitespace()
        .filter_map(|word| word.parse().ok())
        .collect())
}

/// The systemd service whose control group directly contains a process.
pub fn service(pid: i32) -> io::Result<Option<String>> {
    let groups = files::read_lossy(Path::new(&format!("/proc/{pid}/cgroup")));
    let groups = if_exists(groups)?.unwrap_or_default();
    let mut leaves = groups.lines().filter_map(|line| line.rsplit('/').next());
    let service = leaves.find(|leaf| leaf.ends_with(".service"));
    Ok(service.map(str::to_owned))
}
