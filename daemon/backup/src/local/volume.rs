//! Makes a restored directory tree durable.

use std::fs::File;
use std::io;
use std::num::NonZeroU64;
use std::path::Path;

use cluster_host::system;
use rustix::fs::Advice;
use walkdir::WalkDir;

/// Syncs the file system that contains `dir`, and reports failed writes below `dir`.
///
/// # Errors
/// A write has failed.
pub fn sync(dir: &Path) -> io::Result<()> {
    // One `syncfs` is faster than syncing file by file, even if that has to follow.
    rustix::fs::syncfs(File::open(dir)?)?;
    if system::syncfs_reports_errors() {
        return Ok(());
    }
    sync_each_file(dir)
}

/// Starts writing a range to disk, so that little is left for [`sync`]. Best effort.
pub fn start_writeback(file: &File, offset: u64, bytes: u64) {
    // Linux starts the writeback of dirty pages on this advice, and keeps them cached.
    let _ = rustix::fs::fadvise(file, offset, NonZeroU64::new(bytes), Advice::DontNeed);
}

fn sync_each_file(dir: &Path) -> io::Result<()> {
    let entries = WalkDir::new(dir).into_iter();
    for entry in entries.filter_entry(|entry| entry.file_name() != "lost+found") {
        let entry = entry?;
        if entry.file_type().is_file() || entry.file_type().is_dir() {
            File::open(entry.path())?.sync_all()?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn syncing_each_file_skips_links_and_reports_a_missing_directory() -> io::Result<()> {
        let dir = tempfile::tempdir()?;
        std::fs::write(dir.path().join("file"), "data")?;
        std::os::unix::fs::symlink("missing", dir.path().join("link"))?;
        sync_each_file(dir.path())?;
        assert!(sync_each_file(&dir.path().join("missing")).is_err());
        Ok(())
    }
}
