//! Repairs what keeps PostgreSQL from starting after a reboot: stale lock files and a wrong directory mode.

use std::fs;
use std::io;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::Path;
use std::time::Duration;

use cluster_host::files::{self, if_exists};
use cluster_host::pid_file::{PID_FILE, PidFile};
use cluster_host::process;

use crate::DataDir;

/// A starting server creates its lock file before it writes its PID; this is how long that may take.
const WRITE_GRACE: Duration = Duration::from_secs(2);
/// Mode bits that PostgreSQL rejects on a data directory: group write, and any access by others.
const REJECTED_MODE: u32 = 0o027;

impl DataDir {
    /// Runs before a start, once the guard reports no server. If a repair fails, the start reports why.
    pub(crate) fn repair_before_start(&self) {
        let options = &self.options;
        if let Err(error) = restrict_mode(&options.data_dir) {
            tracing::warn!(%error, "could not correct the mode of the data directory");
        }
        let socket_lock = options
            .socket_dir
            .join(format!(".s.PGSQL.{}.lock", options.port));
        for path in [self.join(PID_FILE), socket_lock] {
            if let Err(error) = if_exists(remove_if_stale(&path)) {
                tracing::warn!(path = %path.display(), %error, "could not check a lock file");
            }
        }
    }
}

fn restrict_mode(data_dir: &Path) -> io::Result<()> {
    let mode = fs::metadata(data_dir)?.mode() & 0o7777;
    if mode & REJECTED_MODE != 0 {
        // Not 0750: that would make PostgreSQL create group-readable files.
        fs::set_permissions(data_dir, fs::Permissions::from_mode(0o700))?;
        tracing::warn!(was = %format!("{mode:04o}"), "changed the mode of the data directory to 0700");
    }
    Ok(())
}

/// Removes a lock file that has no PID, or whose PID was reused. PostgreSQL itself handles a PID that
/// no longer exists.
fn remove_if_stale(path: &Path) -> io::Result<()> {
    let directory = path.parent().unwrap_or(path);
    let is_stale = match PidFile::parse(&files::read_lossy(path)?, directory) {
        Some(file) => is_reused(file.pid, &file.data_dir)?,
        None => !fs::metadata(path)?
            .modified()?
            .elapsed()
            .is_ok_and(|age| age < WRITE_GRACE),
    };
    if is_stale {
        fs::remove_file(path)?;
        tracing::warn!(path = %path.display(), "removed a stale lock file");
    }
    Ok(())
}

/// Whether a process is known not to be the server of `data_dir`.
fn is_reused(pid: i32, data_dir: &Path) -> io::Result<bool> {
    if let Ok(is_there) = process::runs_in(pid, data_dir) {
        return Ok(!is_there);
    }
    // The working directory of a process that dropped privileges is not readable; its name is.
    let name = fs::read_to_string(format!("/proc/{pid}/comm"))?;
    Ok(!matches!(name.trim_end(), "postgres" | "postmaster"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lock_file_is_kept_while_its_process_runs_in_the_data_directory() -> io::Result<()> {
        let elsewhere = tempfile::tempdir()?;
        let (lock, pid) = (elsewhere.path().join("lock"), std::process::id());
        let cwd = std::env::current_dir()?;
        for (text, is_kept) in [
            (format!("{pid}\n{}\n", cwd.display()), true),
            (format!("-{pid}\n{}\n", cwd.display()), true),
            (format!("{pid}\n{}\n", elsewhere.path().display()), false),
        ] {
            fs::write(&lock, &text)?;
            remove_if_stale(&lock)?;
            assert_eq!(lock.exists(), is_kept, "{text}");
        }
        Ok(())
    }
}
