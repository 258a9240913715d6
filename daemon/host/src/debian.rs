//! Hides a member's data directory from Debian's postgresql-common.
//!
//! Its tools know a cluster by the `postgresql.conf` in `/etc/postgresql/MAJOR/NAME`. With that file,
//! `pg_dropcluster` and a purge of the server's package delete the data directory that it names.

use std::path::Path;
use std::{fs, io};

use crate::files;

/// The file that registers a cluster.
pub const REGISTERED: &str = "postgresql.conf";
/// The name of that file while a member has the data directory.
pub const ADOPTED: &str = "postgresql.conf.adopted";

/// Renames the cluster's [`REGISTERED`] file, if it has one. The file from before the adoption is
/// never replaced, although a configuration management tool may write a new one.
///
/// # Errors
/// The file could not be renamed.
pub fn unregister(config_dir: &Path) -> io::Result<()> {
    let mut target = config_dir.join(ADOPTED);
    if target.symlink_metadata().is_ok() {
        target.set_extension("unused");
    }
    files::if_exists(fs::rename(config_dir.join(REGISTERED), target))?;
    files::sync(config_dir)
}
