//! Start as a standby, stop, kill, reload; attach to an upstream; the gate.
//!
//! There is no other start than `start_standby`: a primary is a standby that was promoted.

use std::time::Duration;

use cluster_core::model::{Lsn, PostgresStatus, parameters};
use nix::sys::signal::Signal;
use tokio::time::{Instant, sleep, timeout};

use super::data_dir::DataDirKind;
use super::options::{ConfigInputs, Gate, MemberAddress, StopMode, Upstream};
use super::supervisor::{Program, ServerProcess};
use super::tool::environment;
use super::{Error, Postgres, lock, processes, sql};

/// The file the guard appends PostgreSQL's output to.
const OUTPUT: &str = "postgresql.log";

/// How often a wait looks again.
const STEP: Duration = Duration::from_millis(10);

/// Most starts accept connections within this time.
const USUAL_START: Duration = Duration::from_secs(1);

/// What a hand-over waits for on the old primary.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Drain {
    /// Client sessions that are still there.
    pub clients: u64,
    /// How far the target has flushed.
    pub confirmed: Lsn,
    /// How far this primary has.
    pub flushed: Lsn,
}

impl Postgres {
    /// Starts the server in recovery, with `standby.signal`, and returns once the process exists.
    ///
    /// Refused when something unfinished was found. The gate is closed, whatever `inputs` say:
    /// hot-standby sessions are let in by `open_gate` afterwards.
    pub async fn start_standby(&self, inputs: &ConfigInputs) -> Result<i32, Error> {
        let _turn = self.inner.change.lock().await;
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

    /// The start itself; the caller has checked that it may be.
    pub(super) async fn launch(&self, inputs: &ConfigInputs) -> Result<i32, Error> {
        self.repair_before_start();
        let control = self.control_data().await?;
        self.settle_placeholders(control.checkpoint_timeline)?;
        self.put_standby_signal()?;
        self.place_import()?;
        super::durable_file::remove(&self.data_path("recovery.signal"))?;
        super::durable_file::remove(&self.data_path("promote"))?;
        let foreign = self.scrub_auto_conf()?;
        if !foreign.is_empty() {
            tracing::warn!(names = ?foreign, "managed parameters removed from postgresql.auto.conf");
        }
        let mut inputs = inputs.clone();
        inputs.gate = Gate::Closed;
        self.judge_last_start(&inputs);
        self.write_config(&inputs)?;
        if let Err(error) = self.place_logical_slots() {
            // A server without them is better than none.
            tracing::warn!(%error, "starts without the primary's logical slots");
        }
        let least = self.least_parameters(&control);
        self.write_foreign_start(&least)?;
        let output = self.state_path(OUTPUT);
        self.note_start(&inputs)?;
        let program = Program {
            program: self.program("postgres"),
            args: self.server_arguments(&least),
            env: environment(&[]),
            output,
        };
        self.drop_session().await;
        *lock(&self.inner.stopping) = None;
        let data_dir = self.options().data_dir.clone();
        let pid = self
            .supervisor()
            .start_postmaster(program, data_dir)
            .await?;
        self.note_upstream_loaded(pid);
        Ok(pid)
    }

    /// Where PostgreSQL's output goes.
    pub fn output_file(&self) -> std::path::PathBuf {
        self.state_path(OUTPUT)
    }

    /// `what`, with the server's last complaint if its output holds one, and where there is more.
    pub fn last_words(&self, what: &str) -> String {
        let output = self.log_file();
        match self.failure_cause() {
            Some(line) => format!("{what}: {line} (more in {})", output.display()),
            None => format!("{what}; see {}", output.display()),
        }
    }

    /// Fails unless no process of this server exists.
    pub(super) async fn require_stopped(&self) -> Result<(), Error> {
        match self.process().await? {
            ServerProcess::None => Ok(()),
            ServerProcess::Running { .. } | ServerProcess::Ending { .. } => Err(Error::IsRunning),
        }
    }

    /// What the supervisor says, within the limit of a statement.
    pub(super) async fn process(&self) -> Result<ServerProcess, Error> {
        self.process_within(self.limits().statement).await
    }

    /// What the supervisor says.
    pub(super) async fn process_within(&self, limit: Duration) -> Result<ServerProcess, Error> {
        timeout(limit, self.supervisor().status())
            .await
            .map_err(|_| Error::TimedOut {
                what: "asking the guard",
                limit,
            })?
            .map_err(Error::from)
    }

    /// Waits until the server answers us, or is a consistent standby that refuses SQL.
    pub async fn wait_answering(&self, limit: Duration) -> Result<(), Error> {
        let begin = Instant::now();
        loop {
            if let ServerProcess::None = self.process().await? {
                let why = self.last_words("it ended while starting");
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
                    what: "waiting for the server to answer",
                    limit,
                });
            }
            sleep(STEP).await;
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

    /// Stops in stages that together end within `budget`: fast, immediate, kill (hazards C5).
    pub async fn stop_budgeted(&self, budget: Duration) -> Result<StopMode, Error> {
        if self.stop(StopMode::Fast, budget.mul_f64(0.6)).await.is_ok() {
            return Ok(StopMode::Fast);
        }
        if self
            .stop(StopMode::Immediate, budget.mul_f64(0.2))
            .await
            .is_err()
        {
            self.kill("a stop did not end within its budget").await?;
        }
        Ok(StopMode::Immediate)
    }

    /// Kills every process of this server; returns when that is verified.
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
            sleep(STEP).await;
        }
        Ok(())
    }

    /// Lets these members in by hba and no others; whether that was not so already. Everything else in
    /// the configuration stays as it is.
    pub async fn admit_members(&self, members: &[MemberAddress]) -> Result<bool, Error> {
        if self.inputs().members == members {
            return Ok(false);
        }
        self.edit_config(|inputs| inputs.members = members.to_vec())
            .await?;
        Ok(true)
    }

    /// Changes a part of the configuration and leaves the rest as it is then: two edits at once never
    /// undo one another.
    pub async fn edit_config(&self, edit: impl FnOnce(&mut ConfigInputs)) -> Result<(), Error> {
        let _turn = self.inner.change.lock().await;
        let mut inputs = self.inputs();
        edit(&mut inputs);
        self.apply_config_in_turn(&inputs).await
    }

    /// Follows an upstream. The caller has proved that our WAL is on its line (DESIGN section 7).
    pub async fn attach(&self, upstream: Upstream) -> Result<(), Error> {
        self.edit_config(|inputs| inputs.upstream = Some(upstream))
            .await
    }

    /// Lets clients in.
    pub async fn open_gate(&self) -> Result<(), Error> {
        self.edit_config(|inputs| inputs.gate = Gate::Open).await
    }

    /// Lets no new client in. Sessions already open stay; see `end_client_sessions`.
    pub async fn close_gate(&self) -> Result<(), Error> {
        self.edit_config(|inputs| inputs.gate = Gate::Closed).await
    }

    /// Ends every client session but ours; returns how many were told to end.
    pub async fn end_client_sessions(&self) -> Result<u64, Error> {
        let session = self.session().await?;
        let row = session
            .query_one(self.limits().statement, sql::END_CLIENT_SESSIONS, &[])
            .await?;
        Ok(u64::try_from(row.get::<_, i64>(0)).unwrap_or(0))
    }

    /// Terminates up to `most` client sessions by signal, idle ones first; returns how many.
    pub(super) async fn terminate_clients(&self, most: usize) -> Result<usize, Error> {
        let ServerProcess::Running { pid, .. } = self.process().await? else {
            return Ok(0);
        };
        let mut clients = processes::clients(pid);
        clients.truncate(most);
        for client in &clients {
            processes::signal(*client, Signal::SIGTERM);
        }
        Ok(clients.len())
    }

    /// While clients are kept out: who is left, and how far the standby whose name begins so is.
    pub async fn look_at_drain(&self, standby: &str) -> Result<Drain, Error> {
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

    /// CHECKPOINT, in a session of its own, because it may take long.
    pub async fn checkpoint(&self, limit: Duration) -> Result<(), Error> {
        self.connect_with(limit)
            .await?
            .batch(limit, "CHECKPOINT")
            .await
    }

    /// Managed parameters that come from somewhere else than our files (DESIGN 5.6): they are
    /// removed from `postgresql.auto.conf`, and named for the event.
    pub async fn take_foreign_settings(&self) -> Result<Vec<String>, Error> {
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
        for name in self.scrub_auto_conf()? {
            if !names.contains(&name) {
                names.push(name);
            }
        }
        if !names.is_empty() {
            let _turn = self.inner.change.lock().await;
            self.reload_after(self.config_loaded().await?).await?;
        }
        Ok(names)
    }
}
