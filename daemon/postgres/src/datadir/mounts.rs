//! Data, WAL and tablespace directories that are the root of a file system.
//!
//! A new file system belongs to root and contains `lost+found`. initdb refuses that directory, and
//! pg_basebackup and pg_rewind fail when they cannot read it. fsck recreates it when it needs it.

use std::fs::{self, File, Permissions};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{MetadataExt, PermissionsExt, fchown};
use std::path::{Path, PathBuf};

use cluster_backup::local::mounts::is_mount_point;
use cluster_host::files::if_exists;
use cluster_host::user::Owner;

use super::tree::has_no_data;
use crate::{DataDir, Error};

const LOST_AND_FOUND: &str = "lost+found";

impl DataDir {
    /// Removes each empty `lost+found` that would break PostgreSQL's tools. Blocks.
    ///
    /// # Errors
    /// One of them holds recovered files, which only an operator may discard.
    pub fn remove_lost_and_found(&self) -> Result<(), Error> {
        let layout = self.layout()?;
        let directories = layout.locations().iter().map(|location| &location.path);
        let mut outcome = Ok(());
        for directory in directories.chain(&self.options.wal_dir) {
            let listed = fs::read_dir(directory.join(LOST_AND_FOUND));
            if listed.is_err_and(|error| error.kind() == io::ErrorKind::PermissionDenied) {
                outcome = outcome.and(remove_if_empty(directory));
            }
        }
        outcome
    }
}

/// Removes `lost+found` from a directory. This needs no permission on `lost+found` itself.
pub(crate) fn remove_if_empty(directory: &Path) -> Result<(), Error> {
    let path = directory.join(LOST_AND_FOUND);
    if_exists(fs::remove_dir(&path)).map_err(Error::file("remove", &path))?;
    Ok(())
}

/// Gives an empty file system to PostgreSQL's user, with mode 0700. Leaves any other path alone.
///
/// # Errors
/// The user does not exist, or the owner or mode could not be changed.
pub fn claim_if_fresh(path: &Path, os_user: &str) -> Result<(), Error> {
    if !is_mount_point(path) && !path.join(LOST_AND_FOUND).is_dir() {
        return Ok(());
    }
    let owner = Owner::look_up(os_user)?;
    let claim = || {
        let directory = File::open(path)?;
        let opened = PathBuf::from(format!("/proc/self/fd/{}", directory.as_raw_fd()));
        if !has_no_data(&opened) {
            return Ok(());
        }
        if directory.metadata()?.uid() != owner.uid {
            // Root must not give away the target of a link that another user may have made.
            if fs::read_link(&opened)? != path {
                return Err(io::Error::other(
                    "the path contains a symbolic link; run chown yourself",
                ));
            }
            fchown(&directory, Some(owner.uid), Some(owner.gid))?;
        }
        directory.set_permissions(Permissions::from_mode(0o700))
    };
    claim().map_err(Error::file("set the owner and mode of", path))
}
