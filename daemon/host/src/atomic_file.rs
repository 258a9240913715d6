//! Atomic file replacement: write a temporary file, fsync it, rename it, fsync the directory.
//!
//! By default the temporary file has a fixed name, so repeated crashes leave at most one per target
//! and cannot fill the volume. Callers must then not replace the same file concurrently.

use std::fs::{self, File, OpenOptions, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt, fchown};
use std::path::Path;

use crate::files::{self, if_exists};

/// How a file is replaced.
#[derive(Clone, Copy, Debug)]
pub struct Options {
    /// Permissions of the new file, before the umask is applied.
    pub mode: u32,
    /// Whether the file gets exactly that mode.
    pub ignores_umask: bool,
    /// User and group id of the new file, if they are not those of this process.
    pub owner: Option<(u32, u32)>,
    /// Whether the file and its directory are fsynced.
    pub is_durable: bool,
    /// Appended to the target's name to name the temporary file.
    pub suffix: &'static str,
    /// Whether that name also has a random part, for a directory with other people's files.
    pub has_random_name: bool,
}

impl Default for Options {
    /// Durable, with the mode and owner that `File::create` gives.
    fn default() -> Options {
        Options {
            mode: 0o666,
            ignores_umask: false,
            owner: None,
            is_durable: true,
            suffix: ".new",
            has_random_name: false,
        }
    }
}

impl Options {
    /// Durable, and accessible only to the owner.
    pub fn private() -> Options {
        Options {
            mode: 0o600,
            ..Options::default()
        }
    }

    /// Durable, and safe in a directory where the temporary file's usual name may be in use.
    pub fn among_other_files() -> Options {
        Options {
            has_random_name: true,
            ..Options::default()
        }
    }

    /// Atomic for readers, but possibly lost or empty after a power failure.
    pub fn unsynced() -> Options {
        Options {
            is_durable: false,
            ..Options::default()
        }
    }
}

/// Creates or replaces the file at `path`.
///
/// # Errors
/// The file holds either the old or the new content, and the temporary file is removed.
pub fn replace(path: &Path, content: &[u8], options: Options) -> io::Result<()> {
    let name = path.file_name().ok_or(io::ErrorKind::InvalidInput)?;
    let directory = files::parent(path);
    let temporary = tempfile::Builder::new()
        .prefix(name)
        .rand_bytes(if options.has_random_name { 8 } else { 0 })
        .suffix(options.suffix)
        .make_in(directory, |temporary| create(temporary, options.mode))?;
    let mut file: &File = temporary.as_file();
    if let Some((uid, gid)) = options.owner {
        fchown(file, Some(uid), Some(gid))?;
    }
    if options.ignores_umask {
        file.set_permissions(Permissions::from_mode(options.mode))?;
    }
    file.write_all(content)?;
    if options.is_durable {
        file.sync_all()?;
    }
    temporary.persist(path).map_err(|failed| failed.error)?;
    if options.is_durable {
        files::sync(directory)?;
    }
    Ok(())
}

/// A leftover file is not reused: it could have looser permissions, which would expose a password.
fn create(path: &Path, mode: u32) -> io::Result<File> {
    if_exists(fs::remove_file(path))?;
    OpenOptions::new()
        .write(true)
        .create_new(true)
        .mode(mode)
        .open(path)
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
    fn a_random_name_spares_other_files_and_the_mode_can_be_exact() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("a");
        fs::write(directory.path().join("a.new"), "the operator's").unwrap();
        let options = Options {
            has_random_name: true,
            ignores_umask: true,
            ..Options::default()
        };
        replace(&path, b"new", options).unwrap();
        assert_eq!(files::names(directory.path()).unwrap(), ["a", "a.new"]);
        assert_eq!(path.metadata().unwrap().mode() & 0o777, 0o666);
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
