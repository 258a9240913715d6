//! Crash-safe file operations. Files belong to PostgreSQL's user even when the daemon runs as root.
//!
//! [`replace`] skips the fsyncs, for files that every start regenerates.

use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use cluster_host::atomic_file::{self, Options};
use cluster_host::files::{self, if_exists};
use cluster_host::user::Owner;

use crate::Error;

/// Only PostgreSQL's user may read the files.
const MODE: u32 = 0o600;

/// Replaces a file's content durably.
pub fn write(path: &Path, content: &[u8], owner: Owner) -> Result<(), Error> {
    atomic_file::replace(path, content, options(owner)).map_err(Error::file("write", path))
}

/// Replaces a file's content atomically but not durably. Does nothing if the content, mode and
/// owner already match.
pub fn replace(path: &Path, content: &[u8], owner: Owner) -> Result<(), Error> {
    if is_up_to_date(path, content, owner) {
        return Ok(());
    }
    let options = Options {
        is_durable: false,
        ..options(owner)
    };
    atomic_file::replace(path, content, options).map_err(Error::file("write", path))
}

fn is_up_to_date(path: &Path, content: &[u8], owner: Owner) -> bool {
    let as_wanted = |found: fs::Metadata| {
        found.is_file() && found.mode() & 0o7777 == MODE && found.uid() == owner.uid
    };
    fs::symlink_metadata(path).is_ok_and(as_wanted)
        && fs::read(path).is_ok_and(|before| before == content)
}

fn options(owner: Owner) -> Options {
    Options {
        mode: MODE,
        owner: owner.is_other_user.then_some((owner.uid, owner.gid)),
        ..Options::default()
    }
}

/// Runs file operations on a thread that may stall with its disk.
pub async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, Error> {
    tokio::task::spawn_blocking(work)
        .await
        .map_err(|error| Error::Probe {
            what: "configuration",
            why: error.to_string(),
        })
}

/// Removes a file durably. A missing file is not an error.
pub fn remove(path: &Path) -> Result<(), Error> {
    if_exists(fs::remove_file(path))
        .and_then(|removed| removed.map_or(Ok(()), |()| files::sync_parent(path)))
        .map_err(Error::file("remove", path))
}

/// Creates a directory with mode 0700, and its parents, unless it exists.
pub fn make_directory(path: &Path, owner: Owner) -> Result<(), Error> {
    let attempt = || -> io::Result<()> {
        if !path.is_dir() {
            fs::create_dir_all(path)?;
            owner.chown(path)?;
            use std::os::unix::fs::PermissionsExt;
            fs::set_permissions(path, fs::Permissions::from_mode(0o700))?;
        }
        Ok(())
    };
    attempt().map_err(Error::file("create directory", path))
}

/// Reads a small file. `None` if it does not exist.
pub fn read(path: &Path) -> Result<Option<String>, Error> {
    if_exists(fs::read_to_string(path)).map_err(Error::file("read", path))
}

/// Like [`read`], for text in an unknown encoding. Invalid bytes are replaced: never write it back.
pub fn read_lossy(path: &Path) -> Result<Option<String>, Error> {
    if_exists(files::read_lossy(path)).map_err(Error::file("read", path))
}

/// Makes a file's content or a directory's entries durable.
pub fn sync(path: &Path) -> Result<(), Error> {
    files::sync(path).map_err(Error::file("fsync", path))
}
