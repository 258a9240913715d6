//! Records the outcomes of `archive_command` as PostgreSQL sees them, which includes calls that hang
//! or never reach the daemon.

use std::time::Duration;

use cluster_core::model::cluster::check::CheckResult;
use cluster_core::model::cluster::finding::Code;
use cluster_core::model::operations::job::JobKind;
use cluster_host::clock::now_unix_ms;
use cluster_postgres::ArchiverStatus;
use tokio::time::Instant;

use crate::status::job_store::JobRecorder;
use crate::sys::timers::interval;

use super::BackgroundTasks;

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
        let mut counted_until = now_unix_ms();
        let mut waiting_since = None;
        loop {
            tick.tick().await;
            let archive = self.findings.health().archive;
            if self.serving_epoch().is_none() || archive.is_none() && external.is_none() {
                self.findings.set_check(Code::ArchiveCommand, None);
                waiting_since = None;
                continue;
            }
            let Ok(archiver) = self.postgres.sessions().archiver().await else {
                continue;
            };
            let has_stored = archive
                .as_ref()
                .is_none_or(|archive| archive.newest.is_some());
            let jobs = archive.as_ref().map(|_| &own).into_iter().chain(&external);
            if let Some(at) = archiver
                .archived_unix_ms
                .filter(|at| has_stored && *at > counted_until)
            {
                jobs.for_each(|job| job.succeeded(at));
                (counted_until, waiting_since) = (at, None);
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

    #[test]
    fn a_hanging_command_is_found_by_the_fourth_check() {
        let archiver = ArchiverStatus {
            archived_unix_ms: None,
            has_failed: false,
            waiting: Some("00000002.history".to_owned()),
            pid: Some(7),
        };
        assert_eq!(failure(&archiver, CHECK_EVERY * 3), None);
        assert!(failure(&archiver, CHECK_EVERY * 4).is_some());
    }
}
