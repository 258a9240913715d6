//! Guard shutdown on SIGTERM, which leaves no child process behind.

use nix::sys::signal::Signal as NixSignal;
use rustix::process::{Pid, Signal, kill_process};

use crate::clock;
use crate::kill::{Cause, Scope};
use crate::log_line;

use super::Guard;

/// How long the guard waits for PostgreSQL's immediate shutdown before killing it.
const SHUTDOWN_GRACE_NS: u64 = 1_000_000_000;

impl Guard {
    pub(super) fn read_signals(&mut self) {
        while let Ok(Some(signal)) = self.signals.read_signal() {
            let number = signal.ssi_signo.cast_signed();
            if number == NixSignal::SIGTERM as i32 && self.shutdown_since.is_none() {
                log_line!("received SIGTERM, shutting down the guard");
                self.begin_shutdown();
            }
        }
    }

    fn begin_shutdown(&mut self) {
        self.shutdown_since = Some(clock::boottime_ns());
        let postmaster = self.set.as_ref().and_then(|set| set.postmaster);
        if let Some(pid) = postmaster.and_then(|process| Pid::from_raw(process.pid)) {
            let _ = kill_process(pid, Signal::QUIT);
        }
        for tool in self.tools.running() {
            if let Some(pid) = Pid::from_raw(tool.status.pid) {
                let _ = kill_process(pid, Signal::TERM);
            }
        }
    }

    /// Whether the guard is shutting down, and so starts no more processes.
    pub(crate) fn is_shutting_down(&self) -> bool {
        self.shutdown_since.is_some()
    }

    pub(super) fn poll_shutdown(&mut self) -> bool {
        let Some(since) = self.shutdown_since else {
            return false;
        };
        let is_late = clock::boottime_ns() > since + SHUTDOWN_GRACE_NS;
        if is_late {
            self.tools.kill_all();
        }
        if self.set.is_some() {
            if is_late && self.killing.is_none() {
                self.begin_kill(Cause::Shutdown, Scope::Everything);
            }
            return false;
        }
        self.killing.is_none() && self.tools.running().next().is_none()
    }

    /// Removes the control groups and the socket. No child process is left at this point.
    pub fn close(mut self) {
        self.tools.remove_groups();
        if let Some(groups) = self.groups.take() {
            groups.remove();
        }
        let socket = crate::links::pin_for(&self.arguments.socket, Some(&self.arguments.account));
        let _ = socket.and_then(|socket| std::fs::remove_file(socket.path()));
        log_line!("the guard has shut down");
    }
}
