//! The locks that exclude other guards from the socket and the data directory.

use std::fs::{File, OpenOptions};
use std::io::{self, Read, Seek, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use rustix::fs::{FlockOperation, flock};

use crate::arguments::Arguments;
use crate::links;
use crate::processes::DirectoryId;

/// Why a lock could not be taken.
#[derive(Debug, thiserror::Error)]
pub enum LockError {
    /// The lock file could not be opened.
    #[error("could not open the lock file")]
    File(#[source] io::Error),
    /// Another guard has locked the lock file of this socket.
    #[error("another guard is listening on {0}")]
    Listening(PathBuf),
    /// The directory could not be opened.
    #[error("could not open {0}: {1}")]
    Open(PathBuf, io::Error),
    /// Another guard has locked the directory.
    #[error("another guard holds the data directory {0}")]
    Held(PathBuf),
}

/// A lock file next to the socket, and a lock on the data directory itself.
#[derive(Debug)]
pub struct Locks {
    file: File,
    directory: Option<(DirectoryId, File)>,
}

impl Locks {
    pub(crate) fn take(arguments: &Arguments) -> Result<Self, LockError> {
        let path = lock_path(&arguments.socket);
        let mut options = OpenOptions::new();
        options
            .read(true)
            .write(true)
            .create(true)
            .truncate(false)
            .mode(0o600);
        let file =
            links::open(&path, &mut options, Some(&arguments.account)).map_err(LockError::File)?;
        if flock(&file, FlockOperation::NonBlockingLockExclusive).is_err() {
            return Err(LockError::Listening(arguments.socket.clone()));
        }
        let mut locks = Self {
            file,
            directory: None,
        };
        if let Ok(identity) = DirectoryId::of(&arguments.data_dir) {
            locks.lock_directory(&arguments.data_dir, identity)?;
        }
        Ok(locks)
    }

    /// Locks the directory that `path` currently resolves to, and releases the previously locked
    /// one.
    ///
    /// # Errors
    ///
    /// The directory could not be opened, or another guard holds it.
    pub fn lock_directory(&mut self, path: &Path, identity: DirectoryId) -> Result<(), LockError> {
        if self
            .directory
            .as_ref()
            .is_some_and(|(held, _)| *held == identity)
        {
            return Ok(());
        }
        let directory =
            File::open(path).map_err(|error| LockError::Open(path.to_owned(), error))?;
        flock(&directory, FlockOperation::NonBlockingLockExclusive)
            .map_err(|_| LockError::Held(path.to_owned()))?;
        self.directory = Some((identity, directory));
        Ok(())
    }

    /// The control group path that the previous guard recorded in the lock file. PostgreSQL's user
    /// may be able to replace that file, so any other kind of path is ignored.
    pub(crate) fn earlier_cgroup(&mut self) -> Option<PathBuf> {
        let mut text = String::new();
        self.file.read_to_string(&mut text).ok()?;
        links::control_group(Path::new(text.lines().next()?.strip_prefix("cgroup ")?))
    }

    pub(crate) fn record_cgroup(&mut self, cgroup: Option<&Path>) -> io::Result<()> {
        self.file.set_len(0)?;
        self.file.rewind()?;
        let cgroup = cgroup
            .map(|path| path.display().to_string())
            .unwrap_or_default();
        write!(self.file, "cgroup {cgroup}\npid {}\n", std::process::id())
    }
}

/// The path of the guard's lock file, next to its socket.
fn lock_path(socket: &Path) -> PathBuf {
    let mut name = socket.as_os_str().to_owned();
    name.push(".lock");
    name.into()
}
