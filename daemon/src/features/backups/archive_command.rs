//! Records the outcomes of `archive_command` as PostgreSQL sees them, which includes
//! calls that hang or never reach the daemon. Completes a segment when PostgreSQL fails to.

use std::time::Duration;

use cluster_core::base::check::CheckResult;
use cluster_core::base::finding::Code;
use cluster_core::features::backups::state::job::JobKind;
use cluster_host::clock::now_unix_ms;
use cluster_postgres::ArchiverStatus;
use tokio::time::Instant;

use crate::features::status::job_store::JobRecorder;
use crate::reconcile::background::BackgroundTasks;
use crate::sys::timers::interval;

const CHECK_EVERY: Duration = Duration::from_secs(5);
/// Between two checks, so that the fourth finds it, after 20 s. In that time, a link of 7 Mbit/s
/// carries an uncompressed segment of 16 MB.
const STALLED_AFTER: Duration = Duration::from_secs(18);

impl BackgroundTasks {
    /// Runs until the runtime ends. `external` is the job of the operator's own command, which runs
    /// once the repository has the file.
    pub async fn watch_archiver(self, external: Option<JobRecorder>) {
        let own = self.findings.job_store.declare(JobKind::Archive, "");
        self.findings
            .require_check(Code::ArchiveCommand, CHECK_EVERY);
        let mut tick = interval(CHECK_EVERY);
        // Earlier successes may be those of another command.
        let (started, mut counted) = (now_unix_ms(), None);
        let (mut waiting_since, mut segment) = (None, OpenSegment::default());
        let mut switched_in = None;
        loop {
            tick.tick().await;
            let archive = self.findings.health().backups.archive;
            let epoch = self.serving_epoch();
            if epoch.is_none() || archive.is_none() && external.is_none() {
                self.findings.set_check(Code::ArchiveCommand, None);
                (waiting_since, segment) = Default::default();
                continue;
            }
            let Ok(archiver) = self.postgres.sessions().archiver().await else {
                continue;
            };
            // The repository's archiver completes the first segment of an epoch itself.
            let is_first = archive.is_none() && switched_in != epoch;
            if (segment.is_overdue(&archiver, Instant::now()) || is_first)
                && !self.is_primary_moving()
                && self.postgres.sessions().switch_wal().await.is_ok()
            {
                switched_in = epoch;
            }
            let has_stored = archive
                .as_ref()
                .is_none_or(|archive| archive.newest.is_some());
            let jobs = archive.as_ref().map(|_| &own).into_iter().chain(&external);
            if let Some(at) = archiver
                .archived_unix_ms
                .filter(|at| has_stored && counted.map_or(*at > started, |last| *at != last))
            {
                jobs.for_each(|job| job.succeeded(at));
                (counted, waiting_since) = (Some(at), None);
            } else if archiver.waiting.is_none() {
                jobs.for_each(JobRecorder::dismiss);
            }
            waiting_since = archiver
                .waiting
                .as_ref()
                .map(|_| waiting_since.unwrap_or_else(Instant::now));
            let failure = waiting_since.and_then(|since| failure(&archiver, since.elapsed()));
            if let Some(why) = &failure {
                let is_own = archive.is_some_and(|archive| archive.failure.is_some());
                let job = external.as_ref().filter(|_| !is_own).unwrap_or(&own);
                job.failed(&self.me, why);
                archiver.wake();
            }
            let remedy = "see its output in the server log; pg_wal grows until it succeeds";
            let result =
                failure.map_or(CheckResult::Passed, |why| CheckResult::failed(why, remedy));
            self.findings
                .set_check(Code::ArchiveCommand, external.is_some().then_some(result));
        }
    }
}

/// The segment that was being written at the last check.
#[derive(Default)]
struct OpenSegment {
    name: String,
    snapshot: String,
    /// When a commit was first seen that it may hold.
    committed_at: Option<Instant>,
}

impl OpenSegment {
    /// Whether a commit has waited beyond `archive_timeout`. PostgreSQL measures that with the wall
    /// clock, so it stops switching segments after the clock is set back.
    fn is_overdue(&mut self, archiver: &ArchiverStatus, now: Instant) -> bool {
        let earlier = self.committed_at.filter(|_| self.name == archiver.current);
        *self = OpenSegment {
            name: archiver.current.clone(),
            snapshot: archiver.snapshot.clone(),
            committed_at: earlier.or((self.snapshot != archiver.snapshot).then_some(now)),
        };
        let limit = archiver.timeout + CHECK_EVERY / 2;
        !archiver.timeout.is_zero() && self.committed_at.is_some_and(|at| now - at > limit)
    }
}

fn failure(archiver: &ArchiverStatus, waited: Duration) -> Option<String> {
    let file = archiver.waiting.as_ref()?;
    // If the command is not found or is killed, the archiver exits without counting a failure.
    if archiver.has_failed || archiver.pid.is_none() && waited > CHECK_EVERY {
        return Some(format!("archive_command fails for {file}"));
    }
    (waited > STALLED_AFTER).then(|| format!("archive_command hangs or is slow for {file}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn archiver() -> ArchiverStatus {
        ArchiverStatus {
            archived_unix_ms: None,
            has_failed: false,
            waiting: Some("00000002.history".to_owned()),
            waiting_segment: None,
            waiting_history: None,
            pid: Some(7),
            current: "000000020000000000000005".to_owned(),
            segment_bytes: 16 << 20,
            timeout: CHECK_EVERY,
            snapshot: "7:7:".to_owned(),
        }
    }

    #[test]
    fn a_hanging_command_is_found_by_the_fourth_check() {
        assert_eq!(failure(&archiver(), CHECK_EVERY * 3), None);
        assert!(failure(&archiver(), CHECK_EVERY * 4).is_some());
    }

    #[test]
    fn a_segment_is_overdue_only_if_it_may_hold_a_commit() {
        let (mut archiver, mut segment, start) =
            (archiver(), OpenSegment::default(), Instant::now());
        let mut check =
            |archiver: &ArchiverStatus, n| segment.is_overdue(archiver, start + CHECK_EVERY * n);
        assert_eq!([0, 1, 2].map(|n| check(&archiver, n)), [false, false, true]);
        archiver.current = "000000020000000000000006".to_owned();
        assert_eq!([3, 99].map(|n| check(&archiver, n)), [false, false]);
        archiver.snapshot = "8:8:".to_owned();
        assert_eq!([100, 102].map(|n| check(&archiver, n)), [false, true]);
    }
}
