//! Guard shutdown on SIGTERM, which leaves no child process behind.
//!
//! PostgreSQL gets a fast shutdown, then an immediate one, then SIGKILL. The event loop keeps
//! running, so the lease can still be renewed, and its deadline cuts the shutdown short.

use nix::sys::signal::Signal as NixSignal;
use rustix::process::{Pid, Signal, kill_process};

use crate::clock;
use crate::kill::{Cause, Scope};
use crate::log_line;

use super::Guard;

/// How long the guard waits for a tool to exit, or for an immediate shutdown, before killing.
const GRACE_NS: u64 = 1_000_000_000;

/// The progress of a shutdown.
#[derive(Debug, Clone, Copy)]
pub(super) struct Shutdown {
    since_ns: u64,
    /// When the fast shutdown timed out and an immediate one was requested.
    immediate_ns: Option<u64>,
}

impl Guard {
    pub(super) fn read_signals(&mut self) {
        while let Ok(Some(signal)) = self.signals.read_signal() {
            let number = signal.ssi_signo.cast_signed();
            if number == NixSignal::SIGTERM as i32 && self.shutdown.is_none() {
                log_line!("received SIGTERM, shutting down the guard");
                self.begin_shutdown();
            }
        }
    }

    fn begin_shutdown(&mut self) {
        self.shutdown = Some(Shutdown {
            since_ns: clock::boottime_ns(),
            immediate_ns: None,
        });
        self.stop_postmaster(Signal::INT);
        for tool in self.tools.running() {
            if let Some(pid) = Pid::from_raw(tool.status.pid) {
                let _ = kill_process(pid, Signal::TERM);
            }
        }
    }

    fn stop_postmaster(&self, signal: Signal) {
        let postmaster = self.set.as_ref().and_then(|set| set.postmaster);
        if let Some(pid) = postmaster.and_then(|process| Pid::from_raw(process.pid)) {
            let _ = kill_process(pid, signal);
        }
    }

    /// Whether the guard is shutting down, and so starts no more processes.
    pub(crate) fn is_shutting_down(&self) -> bool {
        self.shutdown.is_some()
    }

    /// Escalates a shutdown that is late, and returns whether it is complete.
    pub(super) fn poll_shutdown(&mut self) -> bool {
        let Some(shutdown) = self.shutdown else {
            return false;
        };
        let now_ns = clock::boottime_ns();
        if now_ns > shutdown.since_ns + GRACE_NS {
            self.tools.kill_all();
        }
        if self.killing.is_some() {
            return false;
        }
        if self.set.is_none() {
            return self.tools.running().next().is_none();
        }
        let timeout = self.arguments.stop_timeout;
        match shutdown.immediate_ns {
            None if now_ns > shutdown.since_ns + clock::nanoseconds(timeout) => {
                self.shutdown = Some(Shutdown {
                    immediate_ns: Some(now_ns),
                    ..shutdown
                });
                self.stop_postmaster(Signal::QUIT);
                log_line!(
                    Warning,
                    "PostgreSQL did not stop within {timeout:?}; requested an immediate shutdown"
                );
            }
            Some(since_ns) if now_ns > since_ns + GRACE_NS => {
                self.begin_kill(Cause::Shutdown, Scope::Everything);
            }
            None | Some(_) => {}
        }
        false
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
