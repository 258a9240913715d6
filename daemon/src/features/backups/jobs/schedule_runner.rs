//! Runs the scheduled backups, verifications and prunes that the leader assigns to this member, and
//! reports their outcome. A run begins again after a reload or an orderly restart of the daemon. After
//! a crash, it is reported as failed.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use cluster_backup::take::policy::RequestedBackupType;
use cluster_core::{BackupOutcome, BackupRun, ClusterState, Command, MemberName, RunKind};
use cluster_host::error_chain;
use tokio::sync::watch;

use super::base_backup::Backups;
use crate::features::backups::cli::BackupCli;
use crate::peer::messages::ProposeError;
use crate::reconcile::local_status::{LocalStatus, Propose};
use crate::sys::carry_over;
use crate::sys::tasks::auxiliary;

/// Delay before retrying to report an outcome.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// Lets the worker of an interrupted run clean up, and this process observe PostgreSQL.
const RESUME_DELAY: Duration = Duration::from_secs(5);
/// A run that more reloads interrupt fails, because it might never finish.
const MAX_PREDECESSORS: usize = 5;

/// Runs the scheduled jobs assigned to this member.
#[derive(Clone)]
pub struct ScheduleRunner {
    /// This member's name.
    pub me: MemberName,
    /// Random id of this daemon process.
    pub daemon_start: String,
    /// The result of [`Self::predecessors`].
    pub predecessors: Vec<String>,
    /// Takes backups.
    pub backups: Backups,
    /// Verifies and prunes backups.
    pub cli: BackupCli,
    /// The latest status.
    pub status: watch::Receiver<Arc<LocalStatus>>,
    /// Whether this member has applied everything that was committed when it started.
    pub is_current: watch::Receiver<bool>,
    /// Proposes commands to the leader.
    pub propose: Arc<dyn Propose>,
}

impl ScheduleRunner {
    /// The ids of the daemon processes that led to this one without a crash, newest first.
    pub fn predecessors(state_dir: &Path, daemon_start: &str) -> Vec<String> {
        let (for_successor, ids) = watch::channel(vec![daemon_start.to_owned()]);
        let carried = carry_over::exchange(state_dir, "daemons", move || ids.borrow().clone());
        let mut predecessors: Vec<String> = carried.unwrap_or_default();
        predecessors.truncate(MAX_PREDECESSORS);
        for_successor.send_modify(|ids| ids.extend_from_slice(&predecessors));
        predecessors
    }

    /// Spawns one task per kind of job on the backup runtime, so that a long verification does not
    /// delay a backup.
    pub fn start(self, shutdown: watch::Receiver<bool>) {
        let runtime = self.backups.runtime.clone();
        for kind in RunKind::ALL {
            runtime.spawn(auxiliary(
                "backup schedule",
                (self.clone(), shutdown.clone()),
                move |(it, stop)| it.run(kind, stop),
            ));
        }
    }

    async fn run(self, kind: RunKind, mut shutdown: watch::Receiver<bool>) {
        tokio::select! {
            _ = shutdown.wait_for(|stop| *stop) => {}
            () = self.run_assigned(kind) => {}
        }
    }

    async fn run_assigned(&self, kind: RunKind) {
        let mut current = self.is_current.clone();
        if current.wait_for(|is_current| *is_current).await.is_err() {
            return;
        }
        let mut statuses = self.status.clone();
        // Keep the last outcome until it appears in the cluster state, so that no job runs twice.
        let mut last_outcome: Option<(u64, BackupOutcome)> = None;
        let mut has_waited = false;
        loop {
            let status = Arc::clone(&statuses.borrow_and_update());
            let open = status.state.open_run(kind);
            let failure = match open.filter(|run| run.backup_member == self.me) {
                None => None,
                Some(run) if !has_waited && self.is_resumable(&status.state, run) => {
                    tokio::time::sleep(RESUME_DELAY).await;
                    has_waited = true;
                    continue;
                }
                Some(run) => {
                    let outcome = match last_outcome.take() {
                        Some((index, outcome)) if index == run.index => outcome,
                        Some(_) | None => self.perform(&status.state, run).await,
                    };
                    let result = self.report_outcome(run.index, &outcome).await;
                    last_outcome = Some((run.index, outcome));
                    result.err()
                }
            };
            match failure {
                None => {
                    if statuses.changed().await.is_err() {
                        return;
                    }
                }
                Some(error) => {
                    let job = kind.as_str();
                    tracing::warn!(
                        job,
                        error = error_chain(&error),
                        "could not report the outcome of a scheduled job; will retry"
                    );
                    tokio::time::sleep(RETRY_DELAY).await;
                }
            }
        }
    }

    /// An operator who turns a schedule off and restarts the daemon wants the job to end.
    fn is_resumable(&self, state: &ClusterState, run: &BackupRun) -> bool {
        self.predecessors.contains(&run.daemon_start)
            && !run.what.schedule(&state.settings).is_off()
    }

    async fn perform(&self, state: &ClusterState, run: &BackupRun) -> BackupOutcome {
        let may_run = run.daemon_start == self.daemon_start || self.is_resumable(state, run);
        let outcome = match run.what {
            _ if !may_run => {
                let mut why = format!("clusterd on {} stopped during the run", self.me);
                if run.what.schedule(&state.settings).is_off() {
                    why += ", and does not resume it because the schedule is off";
                }
                BackupOutcome::Failed { why }
            }
            RunKind::Backup => self.take_backup().await,
            RunKind::Verify | RunKind::Prune => self.verify_or_prune(state, run.what).await,
        };
        if let Some(why) = outcome.failure() {
            let job = run.what.as_str();
            tracing::warn!(job, why, "scheduled job failed");
        }
        outcome
    }

    async fn take_backup(&self) -> BackupOutcome {
        match self
            .backups
            .create("schedule", RequestedBackupType::Auto)
            .await
        {
            Ok(stored) => BackupOutcome::Stored {
                bytes: stored.entry.bytes,
                id: stored.entry.id,
            },
            Err(error) => BackupOutcome::Failed {
                why: error_chain(&error),
            },
        }
    }

    /// Verifies or prunes only this cluster's database; other clusters may share the repository.
    async fn verify_or_prune(&self, state: &ClusterState, what: RunKind) -> BackupOutcome {
        let database = match self.cli.database(&self.status.borrow()) {
            Ok(database) => database,
            Err(error) => {
                let why = error.to_string();
                return BackupOutcome::Failed { why };
            }
        };
        let settings = &state.settings.recovery;
        match what {
            RunKind::Prune => self.cli.prune(database, state, settings, "schedule").await,
            RunKind::Backup | RunKind::Verify => self.cli.verify(database, settings).await,
        }
    }

    async fn report_outcome(&self, run: u64, outcome: &BackupOutcome) -> Result<(), ProposeError> {
        let end = Command::EndBackup {
            run,
            member: self.me.clone(),
            outcome: outcome.clone(),
        };
        self.propose.propose(end).await
    }
}
