//! Mirrors the cluster's repository to other repositories.
//!
//! One member does this, and nothing waits for it.

use std::sync::Arc;
use std::time::Duration;

use cluster_backup::Options;
use cluster_backup::storage::probe;
use cluster_core::decide::leader::backups;
use cluster_core::model::MemberName;
use cluster_core::model::cluster::lease::BootTime;
use cluster_core::model::operations::job::JobKind;
use cluster_host::clock::now_unix_ms;
use futures_util::future::{join, join_all};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use crate::status::job_store::{JobRecorder, JobStore};
use crate::status::model::LocalStatus;

use crate::backup::cli::BackupCli;
use crate::backup::lazy_repository::LazyRepository;
use crate::config::MirrorTarget;

/// Interval for checking whether a copy is due, and the delay before a retry.
const POLL_INTERVAL: Duration = Duration::from_secs(5);
/// The interval at which each member tests a destination, and how long that may take.
const PROBE_INTERVAL: Duration = Duration::from_secs(10);
/// How long the primary may take to initialize a new repository.
const STARTUP_GRACE: Duration = Duration::from_secs(20);
/// A copy that takes longer than this and its interval is reported while it continues.
const LATE_AFTER: Duration = Duration::from_secs(3600);

/// The task that maintains the mirrors.
#[derive(Clone)]
pub struct MirrorTask {
    /// This member's name.
    pub me: MemberName,
    /// Runs the copy.
    pub cli: BackupCli,
    /// The configured mirrors.
    pub copies: Vec<MirrorTarget>,
    /// The latest status.
    pub status: watch::Receiver<Arc<LocalStatus>>,
    /// This host's boot clock.
    pub clock: fn() -> BootTime,
    /// Receives the outcomes.
    pub jobs: JobStore,
}

impl MirrorTask {
    /// Runs until `shutdown`.
    pub async fn run(self, mut shutdown: watch::Receiver<bool>) {
        let all = join_all(self.copies.iter().map(|to| async {
            let job = self.jobs.declare(JobKind::Copy, &to.repository);
            join(self.mirror_loop(&job, to), self.probe_loop(&job, to)).await
        }));
        tokio::select! {
            _ = shutdown.wait_for(|stop| *stop) => {}
            _ = all => {}
        }
    }

    async fn mirror_loop(&self, job: &JobRecorder, to: &MirrorTarget) {
        let mut status = self.status.clone();
        let _ = timeout(
            STARTUP_GRACE,
            status.wait_for(|it| it.own.health.repository.is_some()),
        )
        .await;
        loop {
            sleep(POLL_INTERVAL.min(to.interval)).await;
            if let Some(database) = self.due(job, to) {
                self.copy(job, database, to).await;
            }
        }
    }

    /// Runs are rare, may take hours and may write nothing, so they do not show a fault in time.
    async fn probe_loop(&self, job: &JobRecorder, to: &MirrorTarget) {
        let options = Options {
            credentials: to.credentials.clone(),
            ..Options::default()
        };
        let destination = LazyRepository::new(to.repository.clone(), options);
        let (mut had_content, mut probed) = (false, None);
        loop {
            sleep(PROBE_INTERVAL).await;
            let status = Arc::clone(&self.status.borrow());
            let state = &status.state;
            let (Ok(database), None) =
                (self.cli.database(&status), &state.settings.standby_cluster)
            else {
                job.set_obstacle(None);
                continue;
            };
            had_content &= probed.replace(database) == Some(database);
            // A run that succeeded after a backup has left content, whichever member ran it.
            let copied = job.record().success.unwrap_or(0);
            let mut backups = state.catalogue.iter();
            had_content |= backups.any(|backup| backup.ended_unix_ms.unsigned_abs() < copied);
            let mut test = Box::pin(async {
                let repository = destination.repository().await?;
                probe::require_write_access(&repository, Some(database)).await?;
                let has_content = !repository.folders(&database.to_string()).await?.is_empty();
                anyhow::ensure!(
                    has_content || !had_content,
                    "it is not shared with the other members, or its content has disappeared"
                );
                had_content = has_content;
                anyhow::Ok(())
            });
            if let Ok(outcome) = timeout(PROBE_INTERVAL, &mut test).await {
                job.set_obstacle(outcome.err().map(|error| format!("{error:#}")));
            } else {
                job.set_obstacle(Some("it does not respond".to_owned()));
                // Another test would block another thread on a stalled mount.
                if to.repository.starts_with('/') {
                    let _ = test.await;
                }
            }
        }
    }

    /// The system identifier to mirror, if that is due and this member is responsible.
    fn due(&self, job: &JobRecorder, to: &MirrorTarget) -> Option<u64> {
        let record = job.record();
        let age = Duration::from_millis(now_unix_ms().abs_diff(record.at));
        if record.failure.is_none() && record.obstacle.is_none() && age < to.interval {
            return None;
        }
        let (status, id) = (
            Arc::clone(&self.status.borrow()),
            JobKind::Copy.id(&to.repository),
        );
        let copier = status.with_view((self.clock)(), |view| backups::copier(view, &id))?;
        self.cli
            .database(&status)
            .ok()
            .filter(|_| copier == self.me)
    }

    /// Updates the mirror and records the outcome.
    async fn copy(&self, job: &JobRecorder, database: u64, to: &MirrorTarget) {
        let mut copying = Box::pin(self.cli.copy(database, to));
        let result = if let Ok(result) = timeout(LATE_AFTER.max(to.interval), &mut copying).await {
            result
        } else {
            job.failed(&self.me, "copying has been running for over an hour");
            copying.await
        };
        match &result {
            Ok(_) => job.succeeded(now_unix_ms()),
            Err(error) => {
                if job.record().failure.is_none() {
                    tracing::warn!(repository = to.repository, %error, "could not update the repository copy");
                }
                job.failed(&self.me, &error.to_string());
            }
        }
    }
}
