//! Signal handling.

use anyhow::Context;

use crate::sys::reexec::Reexec;

/// SIGTERM and SIGINT stop the daemon but not PostgreSQL. SIGHUP re-executes it to reload the
/// configuration.
pub(super) struct Signals {
    terminate: tokio::signal::unix::Signal,
    interrupt: tokio::signal::unix::Signal,
    hangup: tokio::signal::unix::Signal,
    reexec: Reexec,
}

impl Signals {
    pub(super) fn new(reexec: Reexec) -> anyhow::Result<Signals> {
        use tokio::signal::unix::{SignalKind, signal};
        Ok(Signals {
            terminate: signal(SignalKind::terminate())
                .context("could not install the SIGTERM handler")?,
            interrupt: signal(SignalKind::interrupt())
                .context("could not install the SIGINT handler")?,
            hangup: signal(SignalKind::hangup()).context("could not install the SIGHUP handler")?,
            reexec,
        })
    }

    /// Waits for SIGTERM or SIGINT. A SIGHUP stays pending until `stop_or_reload` is called.
    pub(super) async fn stop(&mut self) {
        tokio::select! {
            _ = self.terminate.recv() => {}
            _ = self.interrupt.recv() => {}
        }
    }

    /// Waits for SIGTERM or SIGINT, and re-executes the daemon on SIGHUP.
    pub(super) async fn stop_or_reload(&mut self) {
        loop {
            tokio::select! {
                _ = self.terminate.recv() => return,
                _ = self.interrupt.recv() => return,
                _ = self.hangup.recv() => {}
            }
            match self.reexec.check().await {
                Ok(()) => self.reexec.exec_or_exit(),
                Err(problems) => tracing::error!(
                    %problems,
                    "SIGHUP: invalid configuration; keeping the current one"
                ),
            }
        }
    }
}
