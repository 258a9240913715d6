//! Signal handling.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::Context;
use clusterd_guard::clock::boottime_ns;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::config::Config;
use crate::config::load_record::LoadRecord;
use crate::sys::reexec::{CheckError, Reexec};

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
    let requested_at = boottime_ns();
    // A daemon that is already reloading may have read the files before they were changed.
    let confirms = |record: &LoadRecord| {
        Some(record.id) != before && record.read_at.is_none_or(|at| at >= requested_at)
    };
    kill(Pid::from_raw(pid), Signal::SIGHUP).context("could not signal the daemon")?;
    let reloaded = async {
        loop {
            match read() {
                Some(record) if confirms(&record) => return record.outcome,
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

/// Remembers a SIGHUP that arrives after the daemon has begun to read its files.
pub struct ReloadRequests {
    is_pending: Arc<AtomicBool>,
    since: u64,
}

impl ReloadRequests {
    /// Installs the handler. Call this before loading the configuration.
    ///
    /// # Errors
    /// The handler could not be installed.
    pub fn watch() -> anyhow::Result<ReloadRequests> {
        let is_pending = Arc::default();
        signal_hook::flag::register(signal_hook::consts::SIGHUP, Arc::clone(&is_pending))
            .context("could not install the SIGHUP handler")?;
        let since = boottime_ns();
        Ok(ReloadRequests { is_pending, since })
    }

    /// When the handler was installed, in nanoseconds since boot.
    pub fn since(&self) -> u64 {
        self.since
    }
}

/// SIGTERM and SIGINT stop the daemon. SIGHUP re-executes it to reload the configuration.
pub(super) struct Signals {
    terminate: tokio::signal::unix::Signal,
    interrupt: tokio::signal::unix::Signal,
    /// Only wakes `stop_or_reload`.
    hangup: tokio::signal::unix::Signal,
    requests: ReloadRequests,
    is_reloading: bool,
    reexec: Reexec,
}

impl Signals {
    pub(super) fn new(reexec: Reexec, requests: ReloadRequests) -> anyhow::Result<Signals> {
        use tokio::signal::unix::{SignalKind, signal};
        Ok(Signals {
            terminate: signal(SignalKind::terminate())
                .context("could not install the SIGTERM handler")?,
            interrupt: signal(SignalKind::interrupt())
                .context("could not install the SIGINT handler")?,
            hangup: signal(SignalKind::hangup()).context("could not install the SIGHUP handler")?,
            requests,
            is_reloading: false,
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

    /// Waits for SIGTERM or SIGINT, and re-executes the daemon on SIGHUP. If the future is dropped
    /// during a reload, the next call repeats it.
    pub(super) async fn stop_or_reload(&mut self) {
        loop {
            self.is_reloading |= self.requests.is_pending.swap(false, Ordering::SeqCst);
            tokio::select! {
                _ = self.terminate.recv() => return,
                _ = self.interrupt.recv() => return,
                _ = self.hangup.recv(), if !self.is_reloading => {}
                problems = reexec_if_valid(&self.reexec), if self.is_reloading => {
                    self.is_reloading = false;
                    tracing::error!(
                        %problems,
                        "SIGHUP: invalid configuration; keeping the current one"
                    );
                }
            }
        }
    }
}

/// Returns only if the files are not accepted.
async fn reexec_if_valid(reexec: &Reexec) -> CheckError {
    match reexec.check().await {
        Ok(()) => reexec.exec_or_exit().await,
        Err(problems) => problems,
    }
}
