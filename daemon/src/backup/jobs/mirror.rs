//! Mirrors the cluster's repository to other repositories.
//!
//! One member does this, and nothing waits for it.

use std::sync::Arc;
use std::time::Duration;

use cluster_core::decide::leader::backups;
use cluster_core::model::MemberName;
use cluster_core::model::cluster::lease::BootTime;
use cluster_core::model::operations::job::JobKind;
use cluster_host::clock::now_unix_ms;
use futures_util::future::join_all;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use crate::status::job_store::{JobRecorder, JobStore};
use crate::status::model::LocalStatus;

use crate::backup::cli::BackupCli;
use crate::config::MirrorTarget;

/// Interval for checking whether a copy is due, and the least delay before a retry.
const POLL_INTERVAL: Duration = Duration::from_secs(5);
/// How long the primary may take to initialize a new repository.
const STARTUP_GRACE: Duration = Duration::from_secs(20);
/// A copy that takes longer than this and its interval is reported while it continues.
const LATE_AFTER: Duration = Duration::from_secs(3600);

/// The task that maintains the mirrors.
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
        let all = join_all(self.copies.iter().map(|to| self.mirror_loop(to)));
        tokio::select! {
            _ = shutdown.wait_for(|stop| *stop) => {}
            _ = all => {}
        }
    }

    async fn mirror_loop(&self, to: &MirrorTarget) {
        let job = self.jobs.declare(JobKind::Copy, &to.repository);
        let mut status = self.status.clone();
        let _ = timeout(
            STARTUP_GRACE,
            status.wait_for(|it| it.own.health.repository.is_some()),
        )
        .await;
        let mut wait = POLL_INTERVAL;
        loop {
            sleep(wait.min(to.interval)).await;
            let began = Instant::now();
            if let Some(database) = self.due(&job, to)
                && !self.copy(&job, database, to).await
            {
                // Retries take at most half of the time.
                wait = began.elapsed().max(POLL_INTERVAL);
            } else {
                wait = POLL_INTERVAL;
            }
        }
    }

    /// The system identifier to mirror, if that is due and this member is responsible.
    fn due(&self, job: &JobRecorder, to: &MirrorTarget) -> Option<u64> {
        let record = job.record();
        let age = Duration::from_millis(now_unix_ms().abs_diff(record.at));
        if record.failure.is_none() && age < to.interval {
            return None;
        }
        let (status, id) = (
            Arc::clone(&self.status.borrow()),
            JobKind::Copy.id(&to.repository),
        );
        let copier = status.with_view((self.clock)(), |view| backups::copier(view, &id))?;
        self.cli
            .database(&status.state)
            .ok()
            .filter(|_| copier == self.me)
    }

    /// Updates the mirror and records the outcome. Returns whether it succeeded.
    async fn copy(&self, job: &JobRecorder, database: u64, to: &MirrorTarget) -> bool {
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
        result.is_ok()
    }
}
