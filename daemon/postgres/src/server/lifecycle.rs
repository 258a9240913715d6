//! Stops and kills the server, attaches it to an upstream, and opens or closes it to clients.

use std::time::Duration;

use cluster_core::features::settings::parameters;
use cluster_core::{Lsn, PostgresStatus};
use nix::sys::signal::Signal;
use tokio::time::{Instant, sleep};

use super::activity::ProgressWatch;
use super::processes;
use crate::options::{ConfigInputs, Gate, MemberAddress, StopMode, Upstream};
use crate::session::unsigned;
use crate::supervisor::ServerProcess;
use crate::{Error, Postgres, Sessions, limits, sql};

/// The polling interval.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Most starts accept connections within this time.
const USUAL_START: Duration = Duration::from_secs(1);

/// How long a shutdown waits for logical consumers to confirm all changes. PostgreSQL would wait for
/// `wal_sender_timeout`, and a server that is killed meanwhile loses its unlogged tables.
const CONSUMER_PATIENCE: Duration = Duration::from_secs(5);

/// The progress of draining the old primary during a switchover.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Drain {
    /// The number of client sessions still open.
    pub clients: u64,
    /// The flush LSN of the switchover target.
    pub confirmed: Lsn,
    /// The flush LSN of this primary.
    pub flushed: Lsn,
}

impl Postgres {
    /// Waits until the server accepts our session, or is a consistent standby that refuses SQL.
    pub async fn wait_until_responding(&self, limit: Duration) -> Result<(), Error> {
        let begin = Instant::now();
        loop {
            if let ServerProcess::None = self.postmaster().process().await? {
                return Err(self.exited_during_startup());
            }
            if self.sessions().shared().await.is_ok()
                || (begin.elapsed() > USUAL_START
                    && matches!(self.observe().await, PostgresStatus::Standby(_)))
            {
                return Ok(());
            }
            limits::check(begin, limit, "waiting for the server to accept connections")?;
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Asks the server to stop and waits until no process of it is left.
    pub async fn stop(&self, mode: StopMode, limit: Duration) -> Result<(), Error> {
        match self.postmaster().process().await? {
            ServerProcess::None => return Ok(()),
            ServerProcess::Running { pid, .. } => {
                *self.inner.stopping.lock() = Some(pid);
                self.supervisor().stop(mode).await?;
            }
            ServerProcess::Ending { .. } => {}
        }
        self.sessions().close_shared();
        self.wait_stopped(limit).await
    }

    /// Stops the server, escalating from fast to immediate shutdown to SIGKILL within `budget` if it makes
    /// no progress.
    pub async fn stop_budgeted(&self, budget: Duration) -> Result<StopMode, Error> {
        if self.stop(StopMode::Fast, budget.mul_f64(0.6)).await.is_ok() {
            return Ok(StopMode::Fast);
        }
        if self
            .stop(StopMode::Immediate, budget.mul_f64(0.2))
            .await
            .is_err()
        {
            self.kill("shutdown timed out").await?;
        }
        Ok(StopMode::Immediate)
    }

    /// Stops the server like [`Postgres::stop_budgeted`], and refuses every later start, including
    /// one that is already being prepared.
    pub async fn stop_permanently(&self, budget: Duration) -> Result<StopMode, Error> {
        *self.inner.stays_stopped.lock().await = true;
        self.stop_budgeted(budget).await
    }

    /// Kills every process of this server, and returns once that is verified.
    pub async fn kill(&self, reason: &str) -> Result<(), Error> {
        self.sessions().close_shared();
        Ok(self.supervisor().kill(reason).await?)
    }

    /// Fails after `limit` without progress.
    pub(super) async fn wait_stopped(&self, limit: Duration) -> Result<(), Error> {
        let (begin, mut watch) = (Instant::now(), ProgressWatch::new(self, limit));
        loop {
            let postmaster = match self.postmaster().process().await? {
                ServerProcess::None => return Ok(()),
                ServerProcess::Running { pid, .. } => Some(pid),
                ServerProcess::Ending { .. } => None,
            };
            // The signal is repeated, because a walsender can block while it reports the first.
            if let Some(pid) = postmaster.filter(|_| begin.elapsed() > CONSUMER_PATIENCE) {
                let senders = processes::logical_senders(pid);
                senders.for_each(|sender| processes::signal(sender, Signal::SIGTERM));
            }
            watch.check(postmaster, "stopping")?;
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Admits exactly these members in `pg_hba.conf`, leaving the rest of the configuration as it
    /// is. Returns whether the list changed.
    pub async fn admit_members(&self, members: &[MemberAddress]) -> Result<bool, Error> {
        if self.config().inputs().members == members {
            return Ok(false);
        }
        self.edit_config(|inputs| inputs.members = members.to_vec())
            .await?;
        Ok(true)
    }

    /// Edits the current configuration under the change lock and applies it, so that concurrent
    /// edits never undo each other.
    pub async fn edit_config(&self, edit: impl FnOnce(&mut ConfigInputs)) -> Result<(), Error> {
        let _lock = self.inner.change_lock.lock().await;
        let mut inputs = self.config().inputs();
        edit(&mut inputs);
        self.apply_config_locked(&inputs).await
    }

    /// Starts following `upstream`. The caller must have verified that our WAL is a prefix of the
    /// upstream's (`docs/internals/design.md`, section 7).
    pub async fn attach(&self, upstream: Upstream) -> Result<(), Error> {
        self.edit_config(|inputs| inputs.upstream = Some(upstream))
            .await
    }

    /// Admits clients in `pg_hba.conf`.
    pub async fn open_gate(&self) -> Result<(), Error> {
        self.edit_config(|inputs| inputs.gate = Gate::Open).await
    }

    /// Rejects new client connections. Open sessions continue; see
    /// [`Sessions::end_client_sessions`].
    pub async fn close_gate(&self) -> Result<(), Error> {
        self.edit_config(|inputs| inputs.gate = Gate::Closed).await
    }

    /// Removes managed parameters from `postgresql.auto.conf` and reloads. Returns the names of all
    /// managed parameters that were set outside our files, for the event log.
    pub async fn remove_foreign_settings(&self) -> Result<Vec<String>, Error> {
        let own = self
            .state_dir()
            .join("postgresql.conf")
            .display()
            .to_string();
        let rows = self
            .sessions()
            .query(
                limits::STATEMENT,
                sql::FOREIGN_SETTINGS,
                &[&parameters::managed_names(), &own],
            )
            .await?;
        let mut names: Vec<String> = rows.iter().map(|row| row.get(0)).collect();
        for name in self.data().remove_managed_from_auto_conf()? {
            if !names.contains(&name) {
                names.push(name);
            }
        }
        if !names.is_empty() {
            let _lock = self.inner.change_lock.lock().await;
            self.reload_after(self.sessions().config_loaded().await?)
                .await?;
        }
        Ok(names)
    }
}

impl Sessions {
    /// Terminates all client sessions except the daemon's, and returns how many were signalled.
    pub async fn end_client_sessions(&self) -> Result<u64, Error> {
        let row = self
            .query_one(limits::STATEMENT, sql::END_CLIENT_SESSIONS, &[])
            .await?;
        Ok(unsigned(row.get(0)))
    }

    /// The drain progress, for the standby whose application name starts with `standby`.
    pub async fn drain_progress(&self, standby: &str) -> Result<Drain, Error> {
        let row = self
            .query_one(limits::STATEMENT, sql::DRAIN, &[&standby])
            .await?;
        let number = |name: &str| unsigned(row.get(name));
        Ok(Drain {
            clients: number("clients"),
            confirmed: Lsn(number("confirmed")),
            flushed: Lsn(number("flushed")),
        })
    }
}
