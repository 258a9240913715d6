//! Restores from the repository next to the running server: for a cluster-wide restore, a
//! standalone restore or a new standby.
//!
//! `clusterd-backup rebuild` does the work. It exits with the daemon, and the next daemon resumes
//! from what is on disk.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use cluster_backup::format::restore_messages::{
    Planned, Rebuilt, RestoreMessage, RestoreProgress, RestoredTables,
};
use cluster_core::base::check::CheckResult;
use cluster_core::base::finding::Code;
use cluster_core::cluster::view::InsufficientSpace;
use cluster_core::features::restore::state::{RestoreTarget, RestoredCopy};
use cluster_core::{
    ClusterState, Command, Incarnation, Lsn, MemberName, MemberReport, PostgresStatus, Restore,
    RestoreStage, TimelineId,
};
use cluster_host::error_chain;
use cluster_postgres::Postgres;
use cluster_postgres::datadir::side_copies;
use jiff::Timestamp;
use tokio::sync::watch;

use super::sandboxes::{self, CopyProcess, Sandbox, Sandboxes};
use super::worker::{self, Rebuild};
use crate::features::backups::cli::BackupCli;
use crate::features::backups::error::RestoreError;
use crate::reconcile::actions::{CopyError, CopyRequest, Repository};
use crate::reconcile::local_status::{LocalStatus, Propose};

/// Delay before retrying a failed proposal.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// How long to wait at the end of the archive for the target while a primary is still archiving;
/// several times `archive_timeout`.
const ARCHIVE_WAIT: &str = "10m";

/// Plans restores, and runs standalone restores and copies for standbys.
#[derive(Clone)]
pub struct RestorePlanner {
    /// Runs `clusterd-backup`.
    pub cli: BackupCli,
    /// The local PostgreSQL.
    pub postgres: Postgres,
    /// The latest status.
    pub status: watch::Receiver<Arc<LocalStatus>>,
    /// The standalone restores that are running.
    pub sandboxes: Sandboxes,
}

/// The task that builds the data directory for a cluster-wide restore.
#[derive(Clone)]
pub struct RestoreRunner {
    /// This member's name.
    pub me: MemberName,
    /// Builds the restore commands.
    pub planner: RestorePlanner,
    /// Whether this member has applied everything that was committed when it started.
    pub is_current: watch::Receiver<bool>,
    /// Proposes commands to the leader.
    pub propose: Arc<dyn Propose>,
    /// Publishes the current step.
    pub progress: watch::Sender<Option<String>>,
}

impl RestorePlanner {
    /// Fails if this member cannot swap its directories, or another reports that it cannot.
    async fn require_replaceable(&self) -> Result<(), RestoreError> {
        let status = Arc::clone(&self.status.borrow());
        for (name, seen) in status
            .reports
            .iter()
            .filter(|(name, _)| **name != status.me)
        {
            if let Some(CheckResult::Failed(problem)) = seen
                .report
                .health
                .status
                .checks
                .get(Code::DataLayout.name())
            {
                return Err(RestoreError::Layout(name.clone(), problem.message.clone()));
            }
        }
        let checked = self.postgres.volumes().require_replaceable().await;
        checked.map_err(|error| RestoreError::Layout(status.me.clone(), error_chain(&error)))
    }

    /// The ID of a new copy beside the running server, and the command that restores it.
    async fn temporary_copy(
        &self,
        subcommand: &str,
        target: &RestoreTarget,
        backup: Option<&str>,
    ) -> Result<(String, tokio::process::Command), RestoreError> {
        let status = Arc::clone(&self.status.borrow());
        let database = self.cli.database(&status)?;
        reject_future_target(&status, target)?;
        let (directory, id) = (
            self.cli.sandboxes(),
            format!("{:08x}", rand::random::<u32>()),
        );
        let placed = side_copies::place(&directory, &self.cli.data_dir).await;
        placed.map_err(crate::features::backups::error::BackupError::from)?;
        let mut command =
            self.cli
                .restore_command(subcommand, Some(database), target, &directory.join(&id));
        command.args(backup.map(|id| format!("--backup={id}")));
        command.args(["--patience", ARCHIVE_WAIT]);
        Ok((id, command))
    }

    fn start_copy(
        &self,
        command: tokio::process::Command,
        id: &str,
    ) -> Result<CopyProcess, RestoreError> {
        CopyProcess::spawn(command, self.cli.sandboxes().join(id)).map_err(RestoreError::Spawn)
    }

    fn command(
        &self,
        database: u64,
        target: &RestoreTarget,
        backup: Option<&str>,
    ) -> tokio::process::Command {
        let (cli, into) = (&self.cli, self.postgres.data().restored_path());
        let mut command = cli.restore_command("rebuild", Some(database), target, &into);
        command.args(backup.map(|id| format!("--backup={id}")));
        command.args(self.postgres.data().restored_arguments());
        command
    }

    /// Selects the backup and timeline for restoring to `target`, or fails if that is impossible.
    /// Changes nothing.
    pub async fn plan(
        &self,
        target: &RestoreTarget,
        backup: Option<&str>,
    ) -> Result<Planned, RestoreError> {
        let status = Arc::clone(&self.status.borrow());
        let database = self.cli.database(&status)?;
        reject_future_target(&status, target)?;
        self.require_replaceable().await?;
        let mut command = self.command(database, target, backup);
        command.arg("--retry-for=0s");
        worker::plan(command).await
    }

    /// Starts a standalone restore next to the running server. It is removed after `keep_for`.
    pub async fn sandbox(
        &self,
        target: &RestoreTarget,
        backup: Option<&str>,
        databases: &[String],
        keep_for: Duration,
        by: &str,
    ) -> Result<Sandbox, RestoreError> {
        let (id, mut command) = self.temporary_copy("sandbox", target, backup).await?;
        command.args(databases.iter().map(|it| format!("--only-database={it}")));
        command.args(["--keep-for", &format!("{}s", keep_for.as_secs())]);
        let mut process = self.start_copy(command, &id)?;
        tracing::info!(%target, by, "starting a standalone restore");
        let outcome = worker::follow(process.child(), drop).await?;
        let RestoreMessage::Stands(copy) = outcome else {
            return Err(RestoreError::UnexpectedResult);
        };
        let until = Timestamp::now() + keep_for;
        let sandbox = Sandbox { id, copy, until };
        self.sandboxes.add(sandbox.clone(), process);
        Ok(sandbox)
    }

    /// Loads tables as they were at `target` into this member's server. Without a `database`, they are
    /// in the application's. Dropping the future aborts it.
    pub async fn restore_tables(
        &self,
        target: &RestoreTarget,
        backup: Option<&str>,
        database: Option<&str>,
        tables: &[String],
        show: &(dyn Fn(RestoreProgress) + Sync),
    ) -> Result<RestoredTables, RestoreError> {
        let (id, mut command) = self.temporary_copy("tables", target, backup).await?;
        let of_app = self
            .postgres
            .options()
            .app
            .as_ref()
            .map(|app| app.database.as_str());
        command.arg(format!(
            "--dbname={}",
            database.or(of_app).unwrap_or("postgres")
        ));
        command.args(tables.iter().map(|name| format!("--table={name}")));
        command.args(["--server", &self.cli.server]);
        let mut process = self.start_copy(command, &id)?;
        let outcome = worker::follow(process.child(), show).await?;
        // It removes its copy before it exits.
        let _ = process.child().wait().await;
        match outcome {
            RestoreMessage::Tables(restored) => Ok(restored),
            _ => Err(RestoreError::UnexpectedResult),
        }
    }
}

/// Fails if the target lies in the future, because the restore would wait for it.
fn reject_future_target(status: &LocalStatus, target: &RestoreTarget) -> Result<(), RestoreError> {
    match target {
        RestoreTarget::Time(at) => match at.parse::<Timestamp>() {
            Ok(at) if at > Timestamp::now() => Err(RestoreError::FutureTime(at)),
            Ok(_) | Err(_) => Ok(()),
        },
        &RestoreTarget::Lsn(target) => {
            let reports = status.reports.values().map(|seen| &*seen.report);
            match reports.chain([&status.own]).filter_map(written).max() {
                Some(newest) if target > newest => Err(RestoreError::FutureLsn { target, newest }),
                Some(_) | None => Ok(()),
            }
        }
        RestoreTarget::Latest | RestoreTarget::Xid(_) | RestoreTarget::Name(_) => Ok(()),
    }
}

fn written(report: &MemberReport) -> Option<Lsn> {
    match &report.postgres {
        PostgresStatus::Primary(primary) => Some(primary.flushed),
        PostgresStatus::Standby(standby) => Some(standby.end_of_wal()),
        _ => None,
    }
}

/// The restore that is waiting for this member's copy.
fn pending_restore<'a>(state: &'a ClusterState, me: &MemberName) -> Option<&'a Restore> {
    let restore = state.restore.as_ref()?;
    let is_mine = restore.spec.member == *me && restore.stage == RestoreStage::Copying;
    is_mine.then_some(restore)
}

/// Whether the restored directory on this member is still needed.
fn is_needed(state: &ClusterState, me: &MemberName) -> bool {
    let own = state.restore.as_ref().filter(|it| it.spec.member == *me);
    own.is_some_and(|it| matches!(it.stage, RestoreStage::Copying | RestoreStage::Copied(_)))
        || state.awaited_copy().is_some_and(|(name, _)| name == me)
}

impl RestoreRunner {
    /// Runs until `shutdown`.
    pub async fn run(self, mut shutdown: watch::Receiver<bool>) {
        tokio::select! {
            _ = shutdown.wait_for(|stop| *stop) => {}
            () = self.restore_loop() => {}
        }
    }

    async fn restore_loop(&self) {
        let mut current = self.is_current.clone();
        if current.wait_for(|is_current| *is_current).await.is_err() {
            return;
        }
        tokio::spawn(sandboxes::remove_leftovers(self.planner.cli.sandboxes()));
        let mut status = self.planner.status.clone();
        let mut is_clear = false;
        loop {
            let state = Arc::clone(&status.borrow_and_update().state);
            if let Some(restore) = pending_restore(&state, &self.me) {
                is_clear = false;
                let outcome = self.build_copy(&state, restore).await;
                self.progress.send_replace(None);
                if let Some(outcome) = outcome.transpose() {
                    self.report_outcome(restore, outcome).await;
                }
                continue;
            }
            if !is_clear && !is_needed(&state, &self.me) {
                self.clear().await;
                is_clear = true;
            }
            if status.changed().await.is_err() {
                return;
            }
        }
    }

    /// Removes an unneeded restored directory, which is as large as the database.
    async fn clear(&self) {
        let postgres = self.planner.postgres.clone();
        let cleared = tokio::task::spawn_blocking(move || postgres.data().drop_restored()).await;
        if let Ok(Err(error)) = cleared {
            tracing::warn!(%error, "could not remove an unused restored data directory");
        }
    }

    /// Builds the copy. Returns `None` if the restore was cancelled meanwhile.
    async fn build_copy(
        &self,
        state: &ClusterState,
        restore: &Restore,
    ) -> Result<Option<Rebuilt>, RestoreError> {
        let database = self.planner.cli.database(&self.planner.status.borrow())?;
        self.planner.require_replaceable().await?;
        let request = &restore.spec;
        tracing::info!(target = %request.target, by = request.by, "building the data directory for a cluster restore");
        let backup = request.backup.as_deref();
        let mut command = self.planner.command(database, &request.target, backup);
        command.args(["--purpose", &restore.id.to_string()]);
        command.args(["--life", &rand::random::<u32>().to_string()]);
        if state.followable().is_some() {
            command.args(["--patience", ARCHIVE_WAIT]);
        }
        let mut rebuild = Rebuild::new(command);
        let show =
            |progress: RestoreProgress| drop(self.progress.send_replace(Some(progress.text)));
        let mut status = self.planner.status.clone();
        let finished = status.wait_for(|status| {
            let current = pending_restore(&status.state, &self.me);
            current.is_none_or(|current| current.id != restore.id)
        });
        let rebuilt = tokio::select! {
            rebuilt = rebuild.run(&show) => rebuilt.map(Some),
            _ = finished => Ok(None),
        };
        rebuild.stop().await;
        rebuilt
    }

    /// Proposes the outcome until the cluster state no longer waits for it.
    async fn report_outcome(&self, restore: &Restore, outcome: Result<Rebuilt, RestoreError>) {
        let id = restore.id.clone();
        let command = match outcome {
            Ok(rebuilt) => Command::RestoreCopied {
                id,
                member: self.me.clone(),
                copy: Box::new(copy(rebuilt)),
            },
            Err(error) => {
                let why = error.to_string();
                tracing::warn!(
                    why,
                    "could not build the data directory for the cluster restore"
                );
                Command::FailRestore { id, why }
            }
        };
        let mut status = self.planner.status.clone();
        loop {
            let result = self.propose.propose(command.clone()).await;
            let finished =
                status.wait_for(|status| pending_restore(&status.state, &self.me).is_none());
            if tokio::time::timeout(RETRY_DELAY, finished).await.is_ok() {
                return;
            }
            if let Err(error) = result {
                let why = error_chain(&error);
                tracing::warn!(
                    why,
                    "could not report the outcome of the restore; will retry"
                );
            }
        }
    }
}

/// A repository from which standbys are built.
pub struct StandbySource {
    /// Runs `clusterd-backup`.
    pub cli: BackupCli,
    /// Whether it belongs to the upstream of this standby cluster.
    pub is_upstream: bool,
    /// The latest status.
    pub status: watch::Receiver<Arc<LocalStatus>>,
}

impl StandbySource {
    fn command(&self, request: &CopyRequest<'_>) -> Result<tokio::process::Command, RestoreError> {
        let CopyRequest { state, into, .. } = request;
        let database = if self.is_upstream {
            state.system_identifier
        } else {
            Some(self.cli.database(&self.status.borrow())?)
        };
        let target = request
            .restored_end
            .map_or(RestoreTarget::Latest, |end| RestoreTarget::Lsn(end.lsn));
        let mut command = self
            .cli
            .restore_command("rebuild", database, &target, &into.directory);
        command
            .args(&into.arguments)
            .args(["--purpose", &request.purpose]);
        // A standby streams the rest from its primary.
        command.arg("--stop-at-gap");
        if let Some((end, restore)) = request.restored_end.zip(state.restore.as_ref()) {
            command.args(["--exclusive", "--timeline", &end.timeline.0.to_string()]);
            let backup = restore.spec.backup.as_ref();
            command.args(backup.map(|id| format!("--backup={id}")));
        }
        Ok(command)
    }
}

#[async_trait]
impl Repository for StandbySource {
    async fn copy(
        &self,
        request: &CopyRequest<'_>,
        show: &(dyn Fn(RestoreProgress) + Sync),
    ) -> Result<TimelineId, CopyError> {
        let mut rebuild = Rebuild::new(self.command(request)?);
        tracing::info!("building a standby from a backup and the WAL archive");
        let rebuilt = rebuild.run(show).await?;
        tracing::info!(backup = rebuilt.backup, end = %rebuilt.end, "finished building the standby's data directory");
        Ok(rebuilt.timeline)
    }

    async fn check_in_place(&self, request: &CopyRequest<'_>) -> Result<(), CopyError> {
        let mut command = self.command(request)?;
        command.arg("--in-place");
        worker::plan(command).await?;
        Ok(())
    }
}

impl From<RestoreError> for CopyError {
    fn from(error: RestoreError) -> Self {
        let shortage = match error {
            RestoreError::NoSpace {
                needs, available, ..
            } => Some(InsufficientSpace {
                needs_bytes: needs,
                has_bytes: available,
                even_in_place: false,
            }),
            _ => None,
        };
        CopyError {
            why: error.to_string(),
            shortage,
        }
    }
}

fn copy(rebuilt: Rebuilt) -> RestoredCopy {
    RestoredCopy {
        incarnation: Incarnation(rebuilt.life),
        timeline: rebuilt.timeline,
        end: rebuilt.end,
        backup: rebuilt.backup,
        newest_commit_unix_ms: rebuilt
            .newest_commit_unix_ms
            .and_then(|commit| u64::try_from(commit).ok()),
    }
}
