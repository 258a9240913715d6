//! Atomic file replacement: write a temporary file, fsync it, rename it, fsync the directory.
//!
//! The temporary file has a fixed name, so repeated crashes leave at most one per target and cannot
//! fill the volume. Callers must therefore not replace the same file concurrently.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{OpenOptionsExt, fchown};
use std::path::Path;

/// How a file is replaced.
#[derive(Clone, Copy, Debug)]
pub struct Options {
    /// Permissions of the new file, before the umask is applied.
    pub mode: u32,
    /// User and group id of the new file, if they are not those of this process.
    pub owner: Option<(u32, u32)>,
    /// Whether the file and its directory are fsynced.
    pub is_durable: bool,
    /// Appended to the target's name to name the temporary file.
    pub suffix: &'static str,
}

impl Default for Options {
    /// Durable, with the mode and owner that `File::create` gives.
    fn default() -> Options {
        Options {
            mode: 0o666,
            owner: None,
            is_durable: true,
            suffix: ".new",
        }
    }
}

/// Creates or replaces the file at `path`.
///
/// # Errors
/// The file holds either the old or the new content, and the temporary file is removed.
pub fn replace(path: &Path, content: &[u8], options: Options) -> io::Result<()> {
    let name = path.file_name().ok_or(io::ErrorKind::InvalidInput)?;
    let parent = path
        .parent()
        .filter(|parent| !parent.as_os_str().is_empty());
    let directory = parent.unwrap_or(Path::new("."));
    let temporary = tempfile::Builder::new()
        .prefix(name)
        .rand_bytes(0)
        .suffix(options.suffix)
        .make_in(directory, |temporary| create(temporary, options.mode))?;
    let mut file: &File = temporary.as_file();
    if let Some((uid, gid)) = options.owner {
        fchown(file, Some(uid), Some(gid))?;
    }
    file.write_all(content)?;
    if options.is_durable {
        file.sync_all()?;
    }
    temporary.persist(path).map_err(|failed| failed.error)?;
    if options.is_durable {
        File::open(directory)?.sync_all()?;
    }
    Ok(())
}

/// A leftover file is not reused: it could have looser permissions, which would expose a password.
fn create(path: &Path, mode: u32) -> io::Result<File> {
    remove_if_exists(path)?;
    OpenOptions::new()
        .write(true)
        .create_new(true)
        .mode(mode)
        .open(path)
}

/// Removes a file, without an fsync. Returns whether it existed.
pub(crate) fn remove_if_exists(path: &Path) -> io::Result<bool> {
    match fs::remove_file(path) {
        Ok(()) => Ok(true),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        Err(error) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt;

    use super::*;

    fn names_in(directory: &Path) -> Vec<std::ffi::OsString> {
        let entries = fs::read_dir(directory).unwrap();
        entries.map(|entry| entry.unwrap().file_name()).collect()
    }

    #[test]
    fn a_leftover_temporary_file_is_removed_and_its_mode_is_not_inherited() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("a.json");
        fs::write(&path, "old").unwrap();
        fs::write(directory.path().join("a.json.new"), "left by a crash").unwrap();
        let options = Options {
            mode: 0o600,
            ..Options::default()
        };
        replace(&path, b"new", options).unwrap();
        assert_eq!(fs::read(&path).unwrap(), b"new");
        assert_eq!(path.metadata().unwrap().mode() & 0o777, 0o600);
        assert_eq!(names_in(directory.path()), ["a.json"]);
    }

    #[test]
    fn a_failure_keeps_the_os_error_and_leaves_no_temporary_file() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("a");
        fs::create_dir(&path).unwrap();
        let error = replace(&path, b"new", Options::default()).unwrap_err();
        assert!(error.raw_os_error().is_some(), "{error}");
        assert_eq!(names_in(directory.path()), ["a"]);
    }
}
