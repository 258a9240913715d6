//! Pauses pg_basebackup while its output waits to be uploaded.
//!
//! pg_basebackup has no pause option, so it gets SIGSTOP. Only the parent process is stopped: its
//! child streams WAL, and the server would drop that connection on a timeout.

use std::fs;
use std::path::Path;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tokio::sync::watch;

use crate::StateDir;
use crate::server::processes::{self, parent};

/// A process stopped with SIGSTOP. Dropping this resumes it.
struct PausedProcess(Pid);

impl PausedProcess {
    fn pause(pid: i32) -> PausedProcess {
        let pid = Pid::from_raw(pid);
        let _ = kill(pid, Signal::SIGSTOP);
        PausedProcess(pid)
    }
}

impl Drop for PausedProcess {
    fn drop(&mut self) {
        let _ = kill(self.0, Signal::SIGCONT);
    }
}

impl StateDir {
    /// Pauses the backup into this spool directory while `is_paused` is true. Returns when the
    /// sender is dropped.
    pub async fn pace_copy(&self, directory: &str, mut is_paused: watch::Receiver<bool>) {
        let path = self.join(directory);
        let mut paused = None;
        loop {
            let should_pause = *is_paused.borrow_and_update();
            paused = if should_pause {
                paused.or_else(|| basebackup_pid(&path).map(PausedProcess::pause))
            } else {
                None
            };
            if is_paused.changed().await.is_err() {
                return;
            }
        }
    }

    /// Kills a backup into this spool directory that an earlier daemon process started and may have
    /// left paused.
    pub fn kill_leftover_backup(&self, directory: &str) {
        if let Some(pid) = basebackup_pid(&self.join(directory)) {
            let _ = kill(Pid::from_raw(pid), Signal::SIGKILL);
        }
    }
}

/// The pg_basebackup process that writes into `path`.
fn basebackup_pid(path: &Path) -> Option<i32> {
    let wanted = format!("--pgdata={}", path.display());
    let has_argument = |pid: i32| {
        let arguments = fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
        let mut arguments = arguments.split(|byte| *byte == 0);
        arguments.any(|argument| argument == wanted.as_bytes())
    };
    // The WAL-streaming child has the same arguments.
    processes::all().find(|pid| has_argument(*pid) && !parent(*pid).is_some_and(has_argument))
}

#[cfg(test)]
mod tests {
    use std::process::{Command, Stdio};

    use super::*;
    use crate::server::processes::is_frozen;

    #[test]
    fn basebackup_parent_process_is_found_paused_and_resumed() {
        let path = Path::new("/nowhere/a copy of this test");
        let argument = format!("--pgdata={}", path.display());
        let mut shell = Command::new("sh");
        // The second shell is a child with the same argument.
        shell.args([
            "-c",
            "sh -c 'read line' \"$0\" \"$1\"; true",
            "copy",
            &argument,
        ]);
        let mut shell = shell.stdin(Stdio::piped()).spawn().expect("started");
        let pid = i32::try_from(shell.id()).expect("a pid");
        // The arguments appear in `/proc` shortly after the process starts.
        let found = std::iter::repeat_with(|| basebackup_pid(path)).find_map(|found| found);
        assert_eq!(found, Some(pid));
        let paused = PausedProcess::pause(pid);
        while !is_frozen(pid) {
            std::thread::yield_now();
        }
        drop(paused);
        while is_frozen(pid) {
            std::thread::yield_now();
        }
        drop(shell.stdin.take());
        shell.wait().expect("wait for the shell");
        assert_eq!(basebackup_pid(path), None);
    }
}
