//! Starts the server: in recovery or, under a grant that continues its timeline, as a primary.

use std::time::Duration;

use cluster_core::{Lsn, PostgresStatus, TimelineId};
use clusterd_guard::protocol::FirstDeadline;
use tokio::time::{sleep, timeout};

use crate::datadir::control_data::{ControlData, RecoveryParameters};
use crate::datadir::state::DataDirKind;
use crate::options::{ConfigInputs, Gate};
use crate::supervisor::{Program, ServerProcess};
use crate::tool::environment;
use crate::{Error, Postgres, durable_file};

/// How often a starting primary is checked. Clients are waiting.
const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// How long the start of a standby waits for it to listen. The daemon holds the clients of a slower one.
const LISTEN_LIMIT: Duration = Duration::from_secs(2);

/// A rehearsal asks for this timeline, which makes recovery exit before it reads or changes any data.
const NO_SUCH_TIMELINE: &str = "2147483647";

impl Postgres {
    /// Starts the server in recovery with `standby.signal`, and returns the postmaster's PID once
    /// it exists.
    ///
    /// Fails if an earlier operation was interrupted. The server starts closed to clients
    /// regardless of `inputs`; [`Postgres::open_gate`] admits them later.
    pub async fn start_standby(&self, inputs: &ConfigInputs) -> Result<i32, Error> {
        let _lock = self.inner.change_lock.lock().await;
        self.prepare_start(inputs).await?;
        let control = self.control().read().await?;
        if let Err(error) = self.install_staged_slots(&control) {
            // Starting without the slots is better than not starting.
            tracing::warn!(%error, "could not copy the primary's logical slots; starting PostgreSQL without them");
        }
        if let Err(error) = self.slots().prepare_for_standby() {
            tracing::warn!(%error, "could not prepare the replication slots; starting PostgreSQL with them unchanged");
        }
        let command = self.command(&self.minimums(&control));
        let pid = self.launch(command, None).await?;
        let _ = timeout(LISTEN_LIMIT, self.hold_first_clients()).await;
        Ok(pid)
    }

    /// Starts a server that was shut down cleanly as a primary, without recovery and closed to
    /// clients. Returns once it runs and has `standby.signal` again. `lease` is read just before the
    /// postmaster starts.
    ///
    /// The caller must have used a grant that continues `timeline` at `end`. Otherwise the timeline
    /// would get a second history.
    ///
    /// # Errors
    /// The server is not in that state, or exits. It may still run after any other error.
    pub async fn start_primary(
        &self,
        inputs: &ConfigInputs,
        (timeline, end): (TimelineId, Lsn),
        lease: impl FnOnce() -> FirstDeadline,
    ) -> Result<(), Error> {
        let _lock = self.inner.change_lock.lock().await;
        self.require_clean_end(timeline, end).await?;
        self.prepare_start(inputs).await?;
        let command = self.command(&RecoveryParameters::new());
        // After a failure the barriers stay until the next start.
        self.data().allow_only(&command)?;
        self.launch(command, Some(lease())).await?;
        self.hold_first_clients().await;
        self.wait_until_primary().await?;
        self.data().restore_standby_signal()
    }

    /// Runs the postmaster as for a start, but ends before recovery, which would empty unlogged tables.
    ///
    /// # Errors
    /// The server would not start, or the rehearsal takes longer than `limit`.
    pub async fn start_until_recovery(
        &self,
        inputs: &ConfigInputs,
        limit: Duration,
    ) -> Result<(), Error> {
        let _lock = self.inner.change_lock.lock().await;
        self.prepare_start(inputs).await?;
        let mut command = self.command(&RecoveryParameters::new());
        command.args.extend([
            format!("--recovery_target_timeline={NO_SUCH_TIMELINE}"),
            "--log_destination=stderr".to_owned(),
            "--lc_messages=C".to_owned(),
        ]);
        self.launch(command, None).await?;
        self.wait_stopped(limit).await?;
        match self.log().failure_cause() {
            Some(error) if error.contains(NO_SUCH_TIMELINE) => Ok(()),
            _ => Err(self.exited_during_startup()),
        }
    }

    /// Checks and repairs the directory, and writes the configuration.
    async fn prepare_start(&self, inputs: &ConfigInputs) -> Result<(), Error> {
        self.state_dir().require_no_marker()?;
        self.postmaster().require_stopped().await?;
        match self.data_dir_kind().await? {
            DataDirKind::Adoptable { .. } => {}
            DataDirKind::Empty => return Err(Error::unusable("it is empty")),
            DataDirKind::Unusable { why, .. } => return Err(Error::Unusable { why }),
        }
        self.volumes().require_all().await?;
        self.data().repair_before_start();
        let control = self.control().read().await?;
        // Such a server would stream WAL and could be promoted.
        self.data().require_login_files()?;
        self.wal().remove_leftover_comments()?;
        self.wal()
            .adjust_placeholders(control.checkpoint_timeline)?;
        self.wal().fill_skipped_timelines()?;
        self.data().restore_standby_signal()?;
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
        self.review_slot_parameters().await?;
        self.config().write(&inputs)?;
        self.config()
            .write_manual_start_conf(&self.minimums(&control))?;
        self.config().note_start(&inputs)
    }

    fn minimums(&self, control: &ControlData) -> RecoveryParameters {
        self.config().minimum_recovery_parameters(control)
    }

    fn command(&self, minimums: &RecoveryParameters) -> Program {
        Program {
            program: self.tools().program("postgres"),
            args: self.config().server_arguments(minimums),
            env: environment(),
            output: self.log().output_file(),
        }
    }

    async fn launch(&self, command: Program, lease: Option<FirstDeadline>) -> Result<i32, Error> {
        self.sessions().close_shared();
        let stays_stopped = self.inner.stays_stopped.lock().await;
        if *stays_stopped {
            return Err(Error::StaysStopped);
        }
        *self.inner.stopping.lock() = None;
        let data_dir = self.options().data_dir.clone();
        let started = self.supervisor().start_postmaster(command, data_dir, lease);
        let pid = started.await?;
        self.note_upstream_loaded(pid);
        Ok(pid)
    }

    async fn require_clean_end(&self, timeline: TimelineId, end: Lsn) -> Result<(), Error> {
        let control = self.control().read().await?;
        let (state, found) = (&control.state, control.checkpoint_timeline);
        if !control.is_clean_primary() || found != timeline {
            let why = format!(
                "expected a cleanly shut down primary, but the state is `{state}` on timeline {found}"
            );
            return Err(Error::Unusable { why });
        }
        match self
            .end_of_wal_on_disk(control.checkpoint, timeline)
            .await?
        {
            found if found == end => Ok(()),
            found => Err(Error::Unusable {
                why: format!("its WAL ends at {found} instead of {end}"),
            }),
        }
    }

    /// Returns once the postmaster's connections are held, cannot be held, or it has exited. It rejects
    /// logins by `pg_hba.conf` about 10 ms after it listens, before the daemon has observed its start.
    async fn hold_first_clients(&self) {
        while matches!(self.hold_connections().await, Ok(false))
            && matches!(
                self.postmaster().process().await,
                Ok(ServerProcess::Running { .. })
            )
        {
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Has no time limit, because allocating shared memory can be slow. The leader revokes the grant of
    /// a start that hangs.
    async fn wait_until_primary(&self) -> Result<(), Error> {
        loop {
            let process = self.postmaster().process().await?;
            if !matches!(process, ServerProcess::Running { .. }) {
                return Err(self.exited_during_startup());
            }
            if let (PostgresStatus::Primary(_), _) = self.observe_process(Ok(process)).await {
                return Ok(());
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    pub(super) fn exited_during_startup(&self) -> Error {
        let why = self.log().describe_exit("it exited during startup");
        Error::NotRunning { why }
    }
}
