//! Crash-safe file operations. Files belong to PostgreSQL's user even when the daemon runs as root.
//!
//! [`replace`] skips the fsyncs, for files that every start regenerates.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use nix::unistd::{Gid, Uid, User, chown};

use super::Error;
use crate::sys::atomic_file::{self, Options, remove_if_exists};

/// The operating system user that owns PostgreSQL's files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Owner {
    /// The user id.
    pub uid: u32,
    /// The primary group id.
    pub gid: u32,
    /// Whether the daemon runs as another user, and must chown files and switch user for child
    /// processes.
    pub is_other_user: bool,
}

impl Owner {
    /// Looks up a user. Fails if it is not the current user, unless the process runs as root.
    pub fn look_up(name: &str) -> Result<Owner, Error> {
        let user = User::from_name(name)
            .ok()
            .flatten()
            .ok_or_else(|| Error::NoSuchUser {
                name: name.to_owned(),
            })?;
        let current_user = nix::unistd::geteuid();
        if !current_user.is_root() && current_user != user.uid {
            return Err(Error::WrongUser {
                name: name.to_owned(),
            });
        }
        Ok(Owner {
            uid: user.uid.as_raw(),
            gid: user.gid.as_raw(),
            is_other_user: current_user != user.uid,
        })
    }

    /// Changes the owner of `path` to this user, if the daemon runs as another one.
    pub fn chown(&self, path: &Path) -> io::Result<()> {
        if self.is_other_user {
            chown(
                path,
                Some(Uid::from_raw(self.uid)),
                Some(Gid::from_raw(self.gid)),
            )?;
        }
        Ok(())
    }
}

/// Makes a directory's entries durable.
pub fn sync_directory(path: &Path) -> io::Result<()> {
    File::open(path)?.sync_all()
}

/// Replaces a file's content durably.
pub fn write(path: &Path, content: &[u8], mode: u32, owner: Owner) -> Result<(), Error> {
    atomic_file::replace(path, content, options(mode, owner)).map_err(Error::file("write", path))
}

/// Replaces a file's content atomically but not durably. Does nothing if the content, mode and
/// owner already match.
pub fn replace(path: &Path, content: &[u8], mode: u32, owner: Owner) -> Result<(), Error> {
    if is_up_to_date(path, content, mode, owner) {
        return Ok(());
    }
    let options = Options {
        is_durable: false,
        ..options(mode, owner)
    };
    atomic_file::replace(path, content, options).map_err(Error::file("write", path))
}

fn is_up_to_date(path: &Path, content: &[u8], mode: u32, owner: Owner) -> bool {
    let as_wanted = |found: fs::Metadata| {
        found.is_file() && found.mode() & 0o7777 == mode && found.uid() == owner.uid
    };
    fs::symlink_metadata(path).is_ok_and(as_wanted)
        && fs::read(path).is_ok_and(|before| before == content)
}

fn options(mode: u32, owner: Owner) -> Options {
    Options {
        mode,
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
    let attempt = || -> io::Result<()> {
        if remove_if_exists(path)?
            && let Some(directory) = path.parent()
        {
            sync_directory(directory)?;
        }
        Ok(())
    };
    attempt().map_err(Error::file("remove", path))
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
    match fs::read_to_string(path) {
        Ok(text) => Ok(Some(text)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(source) => Err(Error::file("read", path)(source)),
    }
}

/// Like [`read`], for text in an unknown encoding. Invalid bytes are replaced: never write it back.
pub fn read_lossy(path: &Path) -> Result<Option<String>, Error> {
    match fs::read(path) {
        Ok(bytes) => Ok(Some(String::from_utf8_lossy(&bytes).into_owned())),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(source) => Err(Error::file("read", path)(source)),
    }
}
