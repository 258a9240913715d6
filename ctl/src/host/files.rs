//! Durable file operations as root, some of them in directories of PostgreSQL's user.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use cluster_host::atomic_file::{self, Options};
use cluster_host::files::{self, if_exists, if_resolves};
use clusterd_guard::links;
use clusterd_guard::privileges::Account;

use crate::exit::CliError;

/// Describes a failed operation on a file.
pub fn error(verb: &str, path: &Path, cause: impl std::fmt::Display) -> CliError {
    CliError::unexpected(format!("could not {verb} {}: {cause}", path.display()))
}

/// The text of a file, or `None` if it does not exist.
pub fn read(path: &Path) -> Result<Option<String>, CliError> {
    if_exists(files::read_lossy(path)).map_err(|cause| error("read", path, cause))
}

/// The entries of a directory in name order. A missing directory has none.
pub fn list(directory: &Path) -> Result<Vec<PathBuf>, CliError> {
    let paths = if_resolves(files::list(directory)).map(Option::unwrap_or_default);
    paths.map_err(|cause| error("read", directory, cause))
}

/// Whether a directory is missing, empty or a new file system.
pub fn is_empty(directory: &Path) -> Result<bool, CliError> {
    let entries = list(directory)?;
    Ok(!directory.is_file() && entries.iter().all(|path| path.ends_with("lost+found")))
}

/// Replaces a file atomically, and creates its directory if necessary.
pub fn write(path: &Path, text: &str, mode: u32) -> Result<(), CliError> {
    let attempt = || -> io::Result<()> {
        if let Some(parent) = path.parent().filter(|parent| !parent.is_dir()) {
            links::create_directory(parent, 0o755, None)?;
        }
        let options = Options {
            mode,
            ignores_umask: true,
            ..Options::among_other_files()
        };
        atomic_file::replace(links::pin(path)?.path(), text.as_bytes(), options)
    };
    attempt().map_err(|cause| error("write", path, cause))
}

/// Replaces a private file in the state directory, which the daemon reads as `owner`.
pub fn write_state(
    directory: &Path,
    name: &str,
    text: &str,
    owner: &Account,
) -> Result<(), CliError> {
    let path = directory.join(name);
    let options = Options {
        owner: Some((owner.uid.as_raw(), owner.gid.as_raw())),
        ..Options::private()
    };
    links::create_directory(directory, 0o700, Some(owner))
        .and_then(|()| atomic_file::replace(links::pin(&path)?.path(), text.as_bytes(), options))
        .map_err(|cause| error("write", &path, cause))
}

/// A temporary directory for files with secrets. Root's is in memory.
pub fn scratch_directory() -> Result<tempfile::TempDir, CliError> {
    let parent = match nix::unistd::Uid::effective().is_root() {
        true => PathBuf::from("/run"),
        false => std::env::temp_dir(),
    };
    let created = tempfile::Builder::new()
        .prefix("clusterctl-")
        .tempdir_in(&parent);
    created.map_err(|cause| error("write to", &parent, cause))
}

/// Removes a file if it exists.
pub fn remove(path: &Path) -> Result<(), CliError> {
    if_exists(fs::remove_file(path)).map_err(|cause| error("remove", path, cause))?;
    Ok(())
}

/// Renames `path` to `PATH.unused`, or to `PATH.unused.2` and so on if that name is taken.
pub fn move_aside(path: &Path) -> Result<(), CliError> {
    let attempt = || -> io::Result<()> {
        let pinned = links::pin(path)?;
        let named = |number: u32| match number {
            1 => pinned.path().with_added_extension("unused"),
            _ => pinned
                .path()
                .with_added_extension(format!("unused.{number}")),
        };
        let mut names = (1..1000).map(named);
        let free = names.find(|name| name.symlink_metadata().is_err());
        fs::rename(pinned.path(), free.ok_or(io::ErrorKind::AlreadyExists)?)?;
        files::sync_parent(pinned.path())
    };
    attempt().map_err(|cause| error("rename", path, cause))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[test]
    fn moving_aside_never_replaces_an_earlier_copy() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("new/secret");
        for text in ["first", "second"] {
            write(&path, text, 0o600).unwrap();
            let mode = fs::metadata(&path).unwrap().permissions().mode();
            assert_eq!(mode & 0o777, 0o600);
            move_aside(&path).unwrap();
        }
        let kept = list(&directory.path().join("new")).unwrap();
        let kept: Vec<_> = kept.iter().map(|path| read(path).unwrap()).collect();
        assert_eq!(kept, [Some("first".to_owned()), Some("second".to_owned())]);
        assert_eq!(read(&path).unwrap(), None);
    }

    #[test]
    fn only_a_directory_without_data_is_empty() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path();
        assert!(is_empty(&path.join("missing")).unwrap());
        fs::create_dir(path.join("lost+found")).unwrap();
        assert!(is_empty(path).unwrap());
        fs::write(path.join(".hidden"), "").unwrap();
        assert!(!is_empty(path).unwrap());
        assert!(!is_empty(&path.join(".hidden")).unwrap());
    }
}
