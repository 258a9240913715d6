//! Detaches a standby from all WAL sources and waits until its WAL receiver has exited.
//!
//! Clearing `primary_conninfo` does not stop the receiver by itself. The startup process stops it
//! when it next needs WAL, which never happens while replay is blocked by a pause, an apply delay
//! or a recovery conflict. Until then the receiver keeps acknowledging WAL.

use std::time::Duration;

use clusterd_guard::mutants::{self, Mutant};
use nix::sys::signal::Signal;
use tokio::time::{Instant, sleep};

use crate::options::ConfigInputs;
use crate::server::processes;
use crate::supervisor::ServerProcess;
use crate::{Error, Postgres, Sessions, limits, sql};

/// The polling interval.
const POLL_INTERVAL: Duration = Duration::from_millis(4);

/// A startup process that has not stopped the receiver within this time is blocked or has a
/// backlog.
const RECEIVER_GRACE: Duration = Duration::from_millis(50);

/// A suspended startup process or WAL receiver handles no signal. After this time the server is killed,
/// because a failover may be waiting for its seal.
const FROZEN_GRACE: Duration = Duration::from_secs(2);

impl Postgres {
    /// Clears `primary_conninfo` and `restore_command`, then waits until no WAL receiver exists and
    /// the startup process has looped once under the new configuration.
    ///
    /// Afterwards, [`Postgres::observe`] reports when the end of WAL is established.
    pub async fn detach(&self, limit: Duration) -> Result<(), Error> {
        let _lock = self.inner.change_lock.lock().await;
        let inputs = ConfigInputs {
            upstream: None,
            restore_command: None,
            ..self.config().inputs()
        };
        self.apply_config_locked(&inputs).await?;
        if mutants::is_on(Mutant::SealsWithReceiver) {
            return Ok(());
        }
        let ServerProcess::Running { pid, .. } = self.postmaster().process().await? else {
            return Ok(()); // for a stopped server, writing the files is enough
        };
        let before = processes::startup_sleep_count(pid);
        let begin = Instant::now();
        let mut has_sql = true;
        let mut positions = Vec::new();
        loop {
            // The postmaster may not have signalled it yet, and a blocked startup process wakes
            // only for signals.
            if let Some((startup, _)) = processes::startup_sleep_count(pid) {
                processes::signal(startup, Signal::SIGHUP);
            }
            // A startup process that is in its retry wait after the reload reads the new
            // configuration before it can request a receiver. If it waits for something else (apply
            // delay, conflict), two further sleeps prove the same.
            let mut has_looped = match (before, processes::startup_sleep_count(pid)) {
                (Some((old_pid, before)), Some((new_pid, now))) => {
                    old_pid != new_pid || now >= before + 2
                }
                _ => false,
            };
            let mut has_reloaded = has_looped;
            if !has_looped && has_sql {
                let progress = self.sessions().startup_progress().await;
                has_sql = !progress.as_ref().is_err_and(Error::is_refusal);
                if let Ok((retries, replayed)) = progress {
                    // A busy one need not sleep, but handles signals before each record.
                    positions.push(replayed);
                    positions.dedup();
                    has_looped = positions.len() > 2;
                    has_reloaded = retries || has_looped;
                }
            }
            match processes::receiver(pid) {
                None if has_reloaded => {
                    self.note_upstream_loaded(pid);
                    return Ok(());
                }
                // The startup process reads the new configuration before it starts another
                // receiver.
                Some(receiver) if has_looped && begin.elapsed() > RECEIVER_GRACE => {
                    processes::signal(receiver, Signal::SIGTERM);
                }
                None | Some(_) => {}
            }
            let is_frozen = |(startup, _)| processes::is_frozen(startup);
            if begin.elapsed() > FROZEN_GRACE
                && (!has_looped && before.is_some_and(is_frozen)
                    || processes::receiver(pid).is_some_and(processes::is_frozen))
            {
                let why = "a suspended process keeps it from detaching";
                tracing::warn!(why, "restarting PostgreSQL");
                return self.kill(why).await;
            }
            limits::check(begin, limit, "waiting for the WAL receiver to exit")?;
            sleep(POLL_INTERVAL).await;
        }
    }
}

impl Sessions {
    /// Whether the startup process has run out of WAL and is waiting to retry, and its position.
    async fn startup_progress(&self) -> Result<(bool, Option<i64>), Error> {
        let row = self
            .query_one(limits::OBSERVE, sql::STARTUP_WAIT, &[])
            .await?;
        let wait: Option<String> = row.get("startup_wait");
        let retries = wait.is_some_and(|event| {
            self.binaries
                .major()
                .retry_wait_events()
                .contains(&event.as_str())
        });
        Ok((retries, row.get("replayed")))
    }
}
