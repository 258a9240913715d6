//! Signal handling.

use std::time::Duration;

use anyhow::Context;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::config::Config;
use crate::config::loaded::LoadRecord;
use crate::sys::reexec::Reexec;

/// Covers the validation of the files and the start of the new process.
const RELOAD_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Reloads the daemon with this process id, and returns the message for the operator.
///
/// # Errors
/// The daemon did not reload, or did not apply a secret.
pub async fn reload(config: &Config, pid: i32) -> anyhow::Result<String> {
    let read = || LoadRecord::read(&config.state_dir);
    let before = read().map(|record| record.id);
    kill(Pid::from_raw(pid), Signal::SIGHUP).context("could not signal the daemon")?;
    let reloaded = async {
        loop {
            match read() {
                Some(record) if Some(record.id) != before => return record.outcome,
                _ => tokio::time::sleep(POLL_INTERVAL).await,
            }
        }
    };
    let outcome = tokio::time::timeout(RELOAD_TIMEOUT, reloaded).await;
    let outcome = outcome.context("the daemon has not confirmed the reload (see its log)")?;
    outcome
        .describe(config.name.as_str())
        .map_err(anyhow::Error::msg)
}

/// SIGTERM and SIGINT stop the daemon. SIGHUP re-executes it to reload the configuration.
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
                Ok(()) => self.reexec.exec_or_exit().await,
                Err(problems) => tracing::error!(
                    %problems,
                    "SIGHUP: invalid configuration; keeping the current one"
                ),
            }
        }
    }
}
