//! Starts, stops and kills the server, attaches it to an upstream, and opens or closes it to
//! clients.
//!
//! [`Postgres::start_standby`] is the only way to start it: every primary is a promoted standby.

use std::time::Duration;

use cluster_core::model::settings::parameters;
use cluster_core::model::{Lsn, PostgresStatus};
use tokio::time::{Instant, sleep};

use crate::datadir::state::DataDirKind;
use crate::options::{ConfigInputs, Gate, MemberAddress, StopMode, Upstream};
use crate::session::unsigned;
use crate::supervisor::{Program, ServerProcess};
use crate::tool::environment;
use crate::{Error, Postgres, Sessions, durable_file, limits, lock, sql};

/// The polling interval.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Most starts accept connections within this time.
const USUAL_START: Duration = Duration::from_secs(1);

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
    /// Starts the server in recovery with `standby.signal`, and returns the postmaster's PID once
    /// it exists.
    ///
    /// Fails if an earlier operation was interrupted. The server starts closed to clients
    /// regardless of `inputs`; [`Postgres::open_gate`] admits them later.
    pub async fn start_standby(&self, inputs: &ConfigInputs) -> Result<i32, Error> {
        let _lock = self.inner.change_lock.lock().await;
        self.state_dir().require_no_marker()?;
        self.postmaster().require_stopped().await?;
        match self.data_dir_kind().await? {
            DataDirKind::Adoptable { .. } => {}
            DataDirKind::Empty => {
                return Err(Error::unusable("it is empty"));
            }
            DataDirKind::Unusable { why, .. } => return Err(Error::Unusable { why }),
        }
        self.launch(inputs).await
    }

    /// Starts the postmaster. The caller has checked the preconditions.
    pub(crate) async fn launch(&self, inputs: &ConfigInputs) -> Result<i32, Error> {
        self.volumes().require_all().await?;
        self.data().repair_before_start();
        let control = self.control().read().await?;
        // Such a server would stream WAL and could be promoted.
        self.data().require_login_files()?;
        self.wal().remove_leftover_comments()?;
        self.wal()
            .adjust_placeholders(control.checkpoint_timeline)?;
        self.wal().fill_skipped_timelines()?;
        self.data().write_standby_signal()?;
        self.data().install_staged_import()?;
        durable_file::remove(&self.data().join("recovery.signal"))?;
        durable_file::remove(&self.data().join("promote"))?;
        let removed = self.data().remove_managed_from_auto_conf()?;
        if !removed.is_empty() {
            tracing::warn!(names = %removed.join(", "), "removed managed parameters from postgresql.auto.conf");
        }
        let mut inputs = inputs.clone();
        inputs.gate = Gate::Closed;
        self.config().review_last_start(&inputs);
        self.config().write(&inputs)?;
        if let Err(error) = self
            .slots()
            .install_copies(&self.config().current_parameters())
        {
            // Starting without the slots is better than not starting.
            tracing::warn!(%error, "could not copy the primary's logical slots; starting PostgreSQL without them");
        }
        if let Err(error) = self.slots().prepare_for_standby(&inputs.permanent_slots) {
            tracing::warn!(%error, "could not prepare the replication slots; starting PostgreSQL with them unchanged");
        }
        let minimums = self.config().minimum_recovery_parameters(&control);
        self.config().write_manual_start_conf(&minimums)?;

        self.config().note_start(&inputs)?;
        let program = Program {
            program: self.tools().program("postgres"),
            args: self.config().server_arguments(&minimums),
            env: environment(),
            output: self.log().output_file(),
        };
        self.sessions().close_shared();
        let stays_stopped = self.inner.stays_stopped.lock().await;
        if *stays_stopped {
            return Err(Error::StaysStopped);
        }
        *lock(&self.inner.stopping) = None;
        let data_dir = self.options().data_dir.clone();
        let pid = self
            .supervisor()
            .start_postmaster(program, data_dir)
            .await?;
        self.note_upstream_loaded(pid);
        Ok(pid)
    }

    /// Waits until the server accepts our session, or is a consistent standby that refuses SQL.
    pub async fn wait_until_responding(&self, limit: Duration) -> Result<(), Error> {
        let begin = Instant::now();
        loop {
            if let ServerProcess::None = self.postmaster().process().await? {
                let why = self.log().describe_exit("it exited during startup");
                return Err(Error::NotRunning { why });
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
                *lock(&self.inner.stopping) = Some(pid);
                self.supervisor().stop(mode).await?;
            }
            ServerProcess::Ending { .. } => {}
        }
        self.sessions().close_shared();
        self.wait_stopped(limit).await
    }

    /// Stops the server within `budget`, escalating from fast to immediate shutdown to SIGKILL.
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

    async fn wait_stopped(&self, limit: Duration) -> Result<(), Error> {
        let begin = Instant::now();
        while self.postmaster().process().await? != ServerProcess::None {
            limits::check(begin, limit, "stopping")?;
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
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
