//! Mirrors the cluster's repository to other repositories.
//!
//! One member does this, and nothing waits for it.

use std::sync::Arc;
use std::time::Duration;

use cluster_backup::Options;
use cluster_backup::format::names::WalName;
use cluster_backup::storage::probe;
use cluster_core::MemberName;
use cluster_core::base::lease::BootTime;
use cluster_core::features::backups;
use cluster_core::features::backups::state::job::JobKind;
use cluster_host::clock::now_unix_ms;
use futures_util::future::{join, join_all};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use crate::config::MirrorTarget;
use crate::features::backups::cli::BackupCli;
use crate::features::backups::lazy_repository::LazyRepository;
use crate::features::backups::pace::{self, LastSuccess};
use crate::features::status::job_store::{JobRecorder, JobStore};
use crate::reconcile::local_status::LocalStatus;

/// Interval for checking whether a copy is due, and the delay before a retry.
const POLL_INTERVAL: Duration = Duration::from_secs(5);
/// The shortest interval at which a member tests a destination, and how long that may take.
const PROBE_INTERVAL: Duration = Duration::from_secs(10);
/// How long the primary may take to initialize a new repository.
const STARTUP_GRACE: Duration = Duration::from_secs(20);
/// A copy that takes longer than this and its interval is reported while it continues.
const LATE_AFTER: Duration = Duration::from_secs(3600);
/// How long the audit log and the configuration may take to follow a change of the cluster state.
const SETTLE_TIME: Duration = Duration::from_secs(15);
/// Only a comparison finds what was stored without the cluster, such as a pin.
const COMPARISON_INTERVAL: Duration = Duration::from_secs(3600);

/// What this member's runs have established. It lets a run skip the comparison of the repositories,
/// which takes some twenty requests.
struct Baseline {
    /// When the last comparison began.
    compared_at: Instant,
    /// The mirror has all WAL up to this segment.
    archived: WalName,
}

impl Baseline {
    /// Whether the cluster has since stored only WAL, and on the same timeline.
    fn lacks_only_wal(&self, state_changed_at: Instant, newest: Option<&WalName>) -> bool {
        self.compared_at >= state_changed_at + SETTLE_TIME
            && self.compared_at.elapsed() < COMPARISON_INTERVAL
            && newest.is_some_and(|it| it.timeline() == self.archived.timeline())
    }
}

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
            let written = LastSuccess::default();
            join(
                self.mirror_loop(&job, to, &written),
                self.probe_loop(&job, to, &written),
            )
            .await
        }));
        tokio::select! {
            _ = shutdown.wait_for(|stop| *stop) => {}
            _ = all => {}
        }
    }

    async fn mirror_loop(&self, job: &JobRecorder, to: &MirrorTarget, written: &LastSuccess) {
        let mut status = self.status.clone();
        let _ = timeout(
            STARTUP_GRACE,
            status.wait_for(|it| it.own.health.backups.repository.is_some()),
        )
        .await;
        let is_metered = pace::is_metered(&self.cli.repository) || pace::is_metered(&to.repository);
        let (mut index, mut changed_at) = (0, Instant::now());
        let mut baseline: Option<Baseline> = None;
        loop {
            sleep(POLL_INTERVAL.min(to.interval)).await;
            let status = Arc::clone(&self.status.borrow());
            if status.applied_index != index {
                (index, changed_at) = (status.applied_index, Instant::now());
            }
            let Some(database) = self.due(job, to) else {
                continue;
            };
            let newest = status
                .newest_archived()
                .and_then(|name| WalName::parse(name).ok());
            let newest = newest.filter(|name| name.is_segment());
            // Partial segments are found only by a comparison.
            let running = status.own.health.backups.setup.as_ref();
            let is_streaming = running.is_none_or(|it| it.setup.stream_interval_ms > 0);
            let may_skip = is_metered && !is_streaming && !is_suspect(&status, job, to);
            let known = baseline
                .take()
                .filter(|it| may_skip && it.lacks_only_wal(changed_at, newest.as_ref()));
            let compared_at = known
                .as_ref()
                .map_or_else(Instant::now, |it| it.compared_at);
            let cluster = status.state.identity.as_ref().map(|it| it.id.0.as_str());
            let after = known.as_ref().map(|it| it.archived.as_str()).zip(cluster);
            if let Some(objects) = self.copy(job, database, to, after).await {
                baseline = newest.map(|archived| Baseline {
                    compared_at,
                    archived,
                });
                if objects > 0 {
                    written.renew();
                }
            }
        }
    }

    /// Runs are rare, may take hours and may write nothing, so they do not show a fault in time.
    async fn probe_loop(&self, job: &JobRecorder, to: &MirrorTarget, written: &LastSuccess) {
        let options = Options {
            credentials: to.credentials.clone(),
            ..Options::default()
        };
        let destination = LazyRepository::new(to.repository.clone(), options);
        let (mut had_content, mut probed, mut credentials) = (false, None, None);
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
            let current = destination.credentials_written();
            let has_changed =
                std::mem::replace(&mut credentials, current) != current || probed != Some(database);
            let in_doubt = has_changed || is_suspect(&status, job, to);
            let validity = pace::validity(&to.repository, self.is_copier(&status, to), in_doubt);
            if validity.is_some_and(|it| written.is_within(it)) {
                continue;
            }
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
                written.record(outcome.is_ok());
                job.set_obstacle(outcome.err().map(|error| format!("{error:#}")));
            } else {
                written.record(false);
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
        let status = Arc::clone(&self.status.borrow());
        self.cli
            .database(&status)
            .ok()
            .filter(|_| self.is_copier(&status, to))
    }

    fn is_copier(&self, status: &LocalStatus, to: &MirrorTarget) -> bool {
        let id = JobKind::Copy.id(&to.repository);
        let copier = status.with_view((self.clock)(), |view| backups::leader::copier(view, &id));
        copier.as_ref() == Some(&self.me)
    }

    /// Updates the mirror and records the outcome. Returns the number of objects after a success.
    async fn copy(
        &self,
        job: &JobRecorder,
        database: u64,
        to: &MirrorTarget,
        after: Option<(&str, &str)>,
    ) -> Option<u64> {
        let mut copying = Box::pin(self.cli.copy(database, to, after));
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
        result.ok().map(|copied| copied.objects)
    }
}

/// Whether the last run, or the last test of any member, has failed.
fn is_suspect(status: &LocalStatus, job: &JobRecorder, to: &MirrorTarget) -> bool {
    let (own, id) = (job.record(), JobKind::Copy.id(&to.repository));
    let reports = status.reports.values();
    let mut records = reports.filter_map(|seen| seen.report.health.backups.job_records.get(&id));
    own.failure.is_some() || own.obstacle.is_some() || records.any(|it| it.obstacle.is_some())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_of_state_or_timeline_needs_a_comparison() {
        let segment = |name: &str| WalName::parse(name).unwrap();
        let start = Instant::now();
        let baseline = Baseline {
            compared_at: start + SETTLE_TIME,
            archived: segment("000000010000000000000005"),
        };
        let next = segment("000000010000000000000006");
        assert!(baseline.lacks_only_wal(start, Some(&next)));
        assert!(!baseline.lacks_only_wal(start + POLL_INTERVAL, Some(&next)));
        assert!(!baseline.lacks_only_wal(start, Some(&segment("000000020000000000000006"))));
        assert!(!baseline.lacks_only_wal(start, None));
    }
}
