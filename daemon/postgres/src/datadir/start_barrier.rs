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
use std::os::unix::fs::{FileTypeExt, symlink};

use cluster_host::files;
use clusterd_guard::mutants::{self, Mutant};
use rustix::fs::{CWD, FileType, Mode, mknodat};

use super::state::STANDBY_SIGNAL;
use crate::{DataDir, Error, Program, durable_file};

const OPTIONS: &str = "postmaster.opts";
/// Holds the real file meanwhile, which `pg_ctl status` and `pg_ctl restart` read.
const SAVED_OPTIONS: &str = "postmaster.opts.clusterd";

/// The barrier for a server that clusterd or `pg_upgrade` must start without `standby.signal`: a line
/// of `postgresql.auto.conf` that names no file, and that their command line overrides.
pub(crate) const HBA_BARRIER: &str = "hba_file = '/nonexistent/start-this-server-with-clusterd'\n";

/// Whether a line of `postgresql.auto.conf` is that barrier. The file name is only a message.
pub(crate) fn is_hba_barrier(line: &str) -> bool {
    line.starts_with("hba_file = '/nonexistent/")
}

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

    /// Removes `standby.signal` for a start with `command`, and durably blocks every other start until
    /// [`DataDir::restore_standby_signal`].
    ///
    /// `pg_ctl restart` would take the option that overrides the barrier from `postmaster.opts`, so the
    /// postmaster writes that file to `/dev/null`. It gets its content together with the signal.
    pub(crate) fn allow_only(&self, command: &Program) -> Result<(), Error> {
        if !mutants::is_on(Mutant::StartsWithoutBarrier) {
            let arguments = command.args.iter().map(|it| format!(" \"{it}\""));
            let line = format!(
                "{}{}\n",
                command.program.display(),
                String::from_iter(arguments)
            );
            self.write(SAVED_OPTIONS, line.as_bytes())?;
            let path = self.join(OPTIONS);
            durable_file::remove(&path)?;
            symlink("/dev/null", &path).map_err(Error::file("create", &path))?;
            self.add_hba_barrier()?;
        }
        durable_file::remove(&self.join(STANDBY_SIGNAL))
    }

    /// Creates `standby.signal`, and only then removes both barriers.
    ///
    /// # Errors
    /// A file could not be written.
    pub fn restore_standby_signal(&self) -> Result<(), Error> {
        self.write_standby_signal()?;
        self.remove_auto_conf_lines(is_hba_barrier).map(drop)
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
