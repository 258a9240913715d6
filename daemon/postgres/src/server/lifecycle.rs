//! Starts, stops and kills the server, attaches it to an upstream, and opens or closes it to
//! clients.
//!
//! [`Postgres::start_standby`] is the only way to start it: every primary is a promoted standby.

use std::time::Duration;

use cluster_core::model::settings::parameters;
use cluster_core::model::{Lsn, PostgresStatus};
use nix::sys::signal::Signal;
use tokio::time::{Instant, sleep, timeout};

use super::processes;
use crate::datadir::state::DataDirKind;
use crate::options::{ConfigInputs, Gate, MemberAddress, StopMode, Upstream};
use crate::supervisor::{Program, ServerProcess};
use crate::tool::environment;
use crate::{Error, Postgres, lock, sql};

/// The file the guard appends PostgreSQL's output to.
const OUTPUT: &str = "postgresql.log";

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
        if let Some(marker) = self.any_marker() {
            return Err(Error::Unfinished { marker });
        }
        self.require_stopped().await?;
        match self.data_dir_kind().await? {
            DataDirKind::Adoptable { .. } => {}
            DataDirKind::Empty => {
                return Err(Error::Unusable {
                    why: "it is empty".into(),
                });
            }
            DataDirKind::Unusable { why, .. } => return Err(Error::Unusable { why }),
        }
        self.launch(inputs).await
    }

    /// Starts the postmaster. The caller has checked the preconditions.
    pub(crate) async fn launch(&self, inputs: &ConfigInputs) -> Result<i32, Error> {
        self.require_volumes().await?;
        self.repair_before_start();
        let control = self.control_data().await?;
        self.remove_leftover_comments()?;
        self.adjust_placeholders(control.checkpoint_timeline)?;
        self.fill_skipped_timelines()?;
        self.write_standby_signal()?;
        self.install_staged_import()?;
        crate::durable_file::remove(&self.data_path("recovery.signal"))?;
        crate::durable_file::remove(&self.data_path("promote"))?;
        let removed = self.remove_managed_from_auto_conf()?;
        if !removed.is_empty() {
            tracing::warn!(names = %removed.join(", "), "removed managed parameters from postgresql.auto.conf");
        }
        let mut inputs = inputs.clone();
        inputs.gate = Gate::Closed;
        self.review_last_start(&inputs);
        self.write_config(&inputs)?;
        if let Err(error) = self.install_logical_slots() {
            // Starting without the slots is better than not starting.
            tracing::warn!(%error, "could not copy the primary's logical slots; starting PostgreSQL without them");
        }
        let minimums = self.minimum_recovery_parameters(&control);
        self.write_manual_start_conf(&minimums)?;
        let output = self.state_path(OUTPUT);
        self.note_start(&inputs)?;
        let program = Program {
            program: self.program("postgres"),
            args: self.server_arguments(&minimums),
            env: environment(&[]),
            output,
        };
        self.drop_session().await;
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

    /// The file that receives PostgreSQL's stdout and stderr.
    pub fn output_file(&self) -> std::path::PathBuf {
        self.state_path(OUTPUT)
    }

    /// Appends to `summary` the server's last fatal error, if it logged one, and the path of its
    /// log.
    pub fn describe_exit(&self, summary: &str) -> String {
        let output = self.log_file();
        match self.failure_cause() {
            Some(line) => format!("{summary}: {line} (see {})", output.display()),
            None => format!("{summary}; see {}", output.display()),
        }
    }

    /// Fails unless no process of this server exists.
    pub(crate) async fn require_stopped(&self) -> Result<(), Error> {
        match self.process().await? {
            ServerProcess::None => Ok(()),
            ServerProcess::Running { .. } | ServerProcess::Ending { .. } => Err(Error::IsRunning),
        }
    }

    /// The process state from the supervisor, with the statement timeout.
    pub(crate) async fn process(&self) -> Result<ServerProcess, Error> {
        self.process_within(self.limits().statement).await
    }

    /// The process state from the supervisor.
    pub(crate) async fn process_within(&self, limit: Duration) -> Result<ServerProcess, Error> {
        timeout(limit, self.supervisor().status())
            .await
            .map_err(|_| Error::TimedOut {
                what: "querying clusterd-guard",
                limit,
            })?
            .map_err(Error::from)
    }

    /// Waits until the server accepts our session, or is a consistent standby that refuses SQL.
    pub async fn wait_until_responding(&self, limit: Duration) -> Result<(), Error> {
        let begin = Instant::now();
        loop {
            if let ServerProcess::None = self.process().await? {
                let why = self.describe_exit("it exited during startup");
                return Err(Error::NotRunning { why });
            }
            if self.session().await.is_ok()
                || (begin.elapsed() > USUAL_START
                    && matches!(self.observe().await, PostgresStatus::Standby(_)))
            {
                return Ok(());
            }
            if begin.elapsed() > limit {
                return Err(Error::TimedOut {
                    what: "waiting for the server to accept connections",
                    limit,
                });
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Asks the server to stop and waits until no process of it is left.
    pub async fn stop(&self, mode: StopMode, limit: Duration) -> Result<(), Error> {
        match self.process().await? {
            ServerProcess::None => return Ok(()),
            ServerProcess::Running { pid, .. } => {
                *lock(&self.inner.stopping) = Some(pid);
                self.supervisor().stop(mode).await?;
            }
            ServerProcess::Ending { .. } => {}
        }
        self.drop_session().await;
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
        self.drop_session().await;
        Ok(self.supervisor().kill(reason).await?)
    }

    async fn wait_stopped(&self, limit: Duration) -> Result<(), Error> {
        let begin = Instant::now();
        while self.process().await? != ServerProcess::None {
            if begin.elapsed() > limit {
                return Err(Error::TimedOut {
                    what: "stopping",
                    limit,
                });
            }
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// Admits exactly these members in `pg_hba.conf`, leaving the rest of the configuration as it
    /// is. Returns whether the list changed.
    pub async fn admit_members(&self, members: &[MemberAddress]) -> Result<bool, Error> {
        if self.inputs().members == members {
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
        let mut inputs = self.inputs();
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
    /// [`Postgres::end_client_sessions`].
    pub async fn close_gate(&self) -> Result<(), Error> {
        self.edit_config(|inputs| inputs.gate = Gate::Closed).await
    }

    /// Terminates all client sessions except the daemon's, and returns how many were signalled.
    pub async fn end_client_sessions(&self) -> Result<u64, Error> {
        let session = self.session().await?;
        let row = session
            .query_one(self.limits().statement, sql::END_CLIENT_SESSIONS, &[])
            .await?;
        Ok(u64::try_from(row.get::<_, i64>(0)).unwrap_or(0))
    }

    /// Terminates up to `max_count` client sessions by signal, idle ones first. Returns how many.
    pub(crate) async fn terminate_clients(&self, max_count: usize) -> Result<usize, Error> {
        let ServerProcess::Running { pid, .. } = self.process().await? else {
            return Ok(0);
        };
        let mut clients = processes::clients(pid);
        clients.truncate(max_count);
        for client in &clients {
            processes::signal(*client, Signal::SIGTERM);
        }
        Ok(clients.len())
    }

    /// The drain progress, for the standby whose application name starts with `standby`.
    pub async fn drain_progress(&self, standby: &str) -> Result<Drain, Error> {
        let session = self.session().await?;
        let limit = self.limits().statement;
        let row = session.query_one(limit, sql::DRAIN, &[&standby]).await?;
        let number = |name: &str| u64::try_from(row.get::<_, i64>(name)).unwrap_or(0);
        Ok(Drain {
            clients: number("clients"),
            confirmed: Lsn(number("confirmed")),
            flushed: Lsn(number("flushed")),
        })
    }

    /// Runs CHECKPOINT in a separate session, because it may take long.
    pub async fn checkpoint(&self, limit: Duration) -> Result<(), Error> {
        self.connect_with(limit)
            .await?
            .batch(limit, "CHECKPOINT")
            .await
    }

    /// Removes managed parameters from `postgresql.auto.conf` and reloads. Returns the names of all
    /// managed parameters that were set outside our files, for the event log.
    pub async fn remove_foreign_settings(&self) -> Result<Vec<String>, Error> {
        let session = self.session().await?;
        let own = self.state_path("postgresql.conf").display().to_string();
        let rows = session
            .query(
                self.limits().statement,
                sql::FOREIGN_SETTINGS,
                &[&parameters::managed_names(), &own],
            )
            .await?;
        let mut names: Vec<String> = rows.iter().map(|row| row.get(0)).collect();
        for name in self.remove_managed_from_auto_conf()? {
            if !names.contains(&name) {
                names.push(name);
            }
        }
        if !names.is_empty() {
            let _lock = self.inner.change_lock.lock().await;
            self.reload_after(self.config_loaded().await?).await?;
        }
        Ok(names)
    }
}
