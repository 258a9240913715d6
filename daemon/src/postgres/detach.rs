//! Stops following: nobody is asked for WAL any more, and the process that received it is gone.
//!
//! The surprise: clearing `primary_conninfo` ends no receiver. The startup process does that when it
//! wants more WAL, and one that is held back (a pause, an apply delay, a conflict with a query) does
//! not want any: its receiver goes on confirming for as long as it is held (hazards B1, B2).

use std::time::Duration;

use clusterd_guard::mutants::{self, Mutant};
use nix::sys::signal::Signal;
use tokio::time::{Instant, sleep};

use super::options::ConfigInputs;
use super::supervisor::ServerProcess;
use super::{Error, Postgres, processes, sql};

/// How often a wait looks again.
const STEP: Duration = Duration::from_millis(4);

/// A startup process that has not ended the receiver within this time is blocked or has a backlog.
const RECEIVER_GRACE: Duration = Duration::from_millis(50);

impl Postgres {
    /// Stops following: clears conninfo and restore_command, and waits until no walreceiver process
    /// exists and the startup process has gone round its loop under the new configuration.
    ///
    /// Afterwards `observe` says when the end of WAL is proven (hazards B1 to B5).
    pub async fn detach(&self, limit: Duration) -> Result<(), Error> {
        let _turn = self.inner.change.lock().await;
        let inputs = ConfigInputs {
            upstream: None,
            restore_command: None,
            ..self.inputs()
        };
        self.apply_config_in_turn(&inputs).await?;
        if mutants::is_on(Mutant::SealsWithReceiver) {
            return Ok(());
        }
        let ServerProcess::Running { pid, .. } = self.process().await? else {
            return Ok(()); // a stopped server is detached by its files
        };
        let before = processes::startup_turns(pid);
        let begin = Instant::now();
        let mut has_sql = true;
        loop {
            // The postmaster may not have signalled it yet, and a blocked one wakes only for signals.
            if let Some((startup, _)) = processes::startup_turns(pid) {
                processes::signal(startup, Signal::SIGHUP);
            }
            // Once the startup process is in its retry wait after the reload, the next thing it
            // does is to read the new configuration; it cannot ask for a receiver before that.
            // Where it waits for something else (apply delay, conflict), two sleeps prove the same.
            let turned = match (before, processes::startup_turns(pid)) {
                (Some((was, before)), Some((is, now))) => was != is || now >= before + 2,
                _ => false,
            };
            let mut asks_nobody = turned;
            if !turned && has_sql {
                let retries = self.startup_retries().await;
                has_sql = !retries.as_ref().is_err_and(Error::is_refusal);
                asks_nobody = retries.unwrap_or(false);
            }
            match processes::receiver(pid) {
                None if asks_nobody => {
                    self.note_upstream_loaded(pid);
                    return Ok(());
                }
                // The startup process reads the new configuration before it starts another one.
                Some(receiver) if turned && begin.elapsed() > RECEIVER_GRACE => {
                    processes::signal(receiver, Signal::SIGTERM);
                }
                None | Some(_) => {}
            }
            if begin.elapsed() > limit {
                return Err(Error::TimedOut {
                    what: "waiting for the walreceiver to end",
                    limit,
                });
            }
            sleep(STEP).await;
        }
    }

    /// Before a hand-over to this standby: whom everybody will wait for runs before others. They stay so until they
    /// end, also when it is called off.
    pub async fn hasten_replay(&self) -> Result<(), Error> {
        let ServerProcess::Running { pid, .. } = self.process().await? else {
            return Ok(());
        };
        let startup = processes::startup_turns(pid).map(|(startup, _)| startup);
        for child in [processes::receiver(pid), startup].into_iter().flatten() {
            self.supervisor().hasten(child).await;
        }
        Ok(())
    }

    /// Whether the startup process has run out of WAL and waits to try again.
    async fn startup_retries(&self) -> Result<bool, Error> {
        let session = self.session().await?;
        let row = session
            .query_one(self.limits().observe, sql::STARTUP_WAIT, &[])
            .await?;
        let wait: Option<String> = row.get("startup_wait");
        Ok(wait.is_some_and(|event| self.major().retry_wait_events().contains(&event.as_str())))
    }
}
