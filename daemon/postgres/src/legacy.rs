//! Removes the local copy of a backup that release 0.1.0 or 0.2.0 left unfinished.

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::datadir::tree::remove_tree;
use crate::server::processes;
use crate::{Error, StateDir};

impl StateDir {
    /// Also kills the pg_basebackup that writes it, which may have been left suspended. Blocks.
    pub fn remove_backup_spool(&self) -> Result<(), Error> {
        let path = self.join("backup-spool");
        if !path.exists() {
            return Ok(());
        }
        let wanted = format!("--pgdata={}", path.display());
        for pid in processes::all() {
            let arguments = std::fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
            let mut arguments = arguments.split(|byte| *byte == 0);
            if arguments.any(|argument| argument == wanted.as_bytes()) {
                let _ = kill(Pid::from_raw(pid), Signal::SIGKILL);
            }
        }
        remove_tree(&path)
    }
}
