//! Keeps anyone from starting a data directory while it may lack `standby.signal`.
//!
//! A promotion removes that file, `postgres --single` refuses it, and `pg_rewind` deletes it if the
//! source has none. After a crash at that point, `pg_ctl start` would give a second primary.
//!
//! The postmaster exits before recovery if it cannot write `postmaster.opts`, so the barrier is a
//! socket of that name. Unlike a parameter, it works with any configuration file. Single-user mode
//! does not use the file, `pg_rewind` does not see sockets, and backups omit the name.

use std::fs;
use std::io;
use std::os::unix::fs::FileTypeExt;

use cluster_host::files;
use rustix::fs::{CWD, FileType, Mode, mknodat};

use crate::{DataDir, Error};

const OPTIONS: &str = "postmaster.opts";
/// Holds the real file meanwhile, which `pg_ctl status` and `pg_ctl restart` read.
const SAVED_OPTIONS: &str = "postmaster.opts.clusterd";

/// The barrier during `pg_upgrade`, which must itself start the server: a line of
/// `postgresql.auto.conf` that names no file, and that its command line overrides.
pub(crate) const UPGRADE_BARRIER: &str =
    "hba_file = '/nonexistent/clusterd-is-upgrading-this-directory'\n";

impl DataDir {
    /// Durably blocks every start until [`DataDir::write_standby_signal`]. A running server is not
    /// affected. A failure is only logged, because it must not leave the cluster without a primary.
    pub(crate) fn block_starts(&self) {
        let path = self.join(OPTIONS);
        let block = || -> io::Result<()> {
            if path.is_file() {
                fs::rename(&path, self.join(SAVED_OPTIONS))?;
            }
            if !self.are_starts_blocked() {
                mknodat(CWD, &path, FileType::Socket, Mode::RUSR, 0)?;
            }
            files::sync(&self.options.data_dir)
        };
        if let Err(error) = block() {
            tracing::warn!(%error, path = %path.display(), "could not protect the data directory from a manual start");
        }
    }

    /// Removes the barrier. This need not be durable, because every start by clusterd repeats it.
    pub(crate) fn unblock_starts(&self) -> Result<(), Error> {
        let (path, saved) = (self.join(OPTIONS), self.join(SAVED_OPTIONS));
        if saved.exists() {
            fs::rename(&saved, &path).map_err(Error::file("rename", &saved))?;
        } else if self.are_starts_blocked() {
            fs::remove_file(&path).map_err(Error::file("remove", &path))?;
        }
        Ok(())
    }

    fn are_starts_blocked(&self) -> bool {
        let metadata = self.join(OPTIONS).metadata();
        metadata.is_ok_and(|metadata| metadata.file_type().is_socket())
    }
}
