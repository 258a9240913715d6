//! Makes a restored directory tree durable.

use std::fs::File;
use std::io;
use std::path::Path;

use walkdir::WalkDir;

/// Syncs the file system that contains `dir`, and reports failed writes below `dir`.
pub(crate) fn sync(dir: &Path) -> io::Result<()> {
    // One `syncfs` is faster than syncing file by file, even if that has to follow.
    rustix::fs::syncfs(File::open(dir)?)?;
    if syncfs_reports_errors(&rustix::system::uname().release().to_string_lossy()) {
        return Ok(());
    }
    sync_each_file(dir)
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

/// Whether the `syncfs` of this kernel release reports failed writes, as 5.8 and later do. Source:
/// PostgreSQL's manual on `recovery_init_sync_method`.
pub fn syncfs_reports_errors(release: &str) -> bool {
    let mut numbers = release.split(|c: char| !c.is_ascii_digit());
    let mut next = || numbers.next().and_then(|word| word.parse::<u32>().ok());
    let version = next().zip(next());
    version.is_some_and(|version| version >= (5, 8))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_new_kernels_are_trusted_with_syncfs() {
        for (release, is_trusted) in [
            ("6.18.44", true),
            ("5.8.0-rc1", true),
            ("5.7.19-generic", false),
            ("4.18.0-553.el8", false),
            ("10.0", true),
            ("unknown", false),
        ] {
            assert_eq!(syncfs_reports_errors(release), is_trusted, "{release}");
        }
    }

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
