//! Tracks WAL archiving progress for the member's report, `status` and the metrics.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use cluster_backup::format::lineage::SegmentSize;
use cluster_backup::format::names::WalName;
use cluster_core::base::lease::BootTime;
use cluster_core::features::backups::state::archive_report::{ArchiveFailure, ArchiveReport};
use cluster_core::{Lsn, PostgresStatus};
use cluster_host::clock::now_unix_ms;
use cluster_postgres::Sessions;
use parking_lot::Mutex;
use tokio::sync::watch;

use super::coverage::Coverage;
use crate::reconcile::local_status::LocalStatus;
use crate::sys::carry_over;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// A smaller change between the wall clock and the boot clock may be a delay between reading them.
const CLOCK_STEP_MS: u64 = 1000;

/// Tracks and publishes archiving progress.
pub struct ArchiveProgress {
    /// `pg_wal`.
    pub directory: PathBuf,
    /// The latest status.
    pub status: watch::Receiver<Arc<LocalStatus>>,
    /// The boot clock that the status timestamps use.
    pub clock: fn() -> BootTime,
    /// Publishes the report; `None` unless this member is the primary.
    pub published: watch::Sender<Option<ArchiveReport>>,
    /// The progress so far.
    pub state: Mutex<ProgressState>,
}

/// Archiving progress and the current failure.
#[derive(Debug, Default)]
pub struct ProgressState {
    coverage: Coverage,
    newest: Option<String>,
    failure: Option<ArchiveFailure>,
    stream_failure: Option<String>,
}

impl ArchiveProgress {
    /// Continues from the previous process, if that one archived to the same repository.
    pub fn carry_over(self: &Arc<Self>, state_dir: &Path, repository: &str) {
        let (progress, location) = (Arc::clone(self), repository.to_owned());
        let current = move || (location.clone(), progress.state.lock().coverage.clone());
        let carried = carry_over::exchange(state_dir, "archive", current);
        if let Some((_, coverage)) = carried.filter(|(location, _)| location == repository) {
            self.state.lock().coverage = coverage;
        }
    }

    fn wall_ms(&self, at: BootTime) -> u64 {
        let ago = (self.clock)().since(at).as_millis();
        let wall = now_unix_ms();
        wall.saturating_sub(u64::try_from(ago).unwrap_or(u64::MAX))
    }

    /// Records that a file was reported to PostgreSQL as archived. PostgreSQL archives in order,
    /// oldest first.
    pub fn archived(&self, name: &WalName) {
        let file = std::fs::metadata(self.directory.join(name.as_str()));
        let size = file
            .ok()
            .and_then(|metadata| SegmentSize::new(metadata.len()));
        let segment = size.and_then(|size| Some((size, size.segment(name)?)));
        let mut state = self.state.lock();
        if let Some((size, segment)) = segment.filter(|_| name.is_segment()) {
            let end = size.begin(segment.number + 1);
            state.coverage.archived(segment.timeline, end);
        }
        state.newest = Some(name.as_str().to_owned());
        state.failure = None;
    }

    /// Records that a segment is in the repository up to `offset`, which was the flush position at
    /// time `at`.
    pub fn streamed(&self, name: &WalName, offset: u64, at: BootTime) {
        let file = std::fs::metadata(self.directory.join(name.as_str()));
        let size = file
            .ok()
            .and_then(|metadata| SegmentSize::new(metadata.len()));
        let Some((size, segment)) = size.and_then(|size| Some((size, size.segment(name)?))) else {
            return;
        };
        let begin = size.begin(segment.number);
        let end = Lsn(begin.0 + offset);
        let at_ms = self.wall_ms(at);
        let mut state = self.state.lock();
        state.coverage.record_flush(segment.timeline, at_ms, end);
        state.coverage.streamed(segment.timeline, begin, end);
    }

    /// The latest file reported to PostgreSQL as archived.
    pub fn newest(&self) -> Option<WalName> {
        let newest = self.state.lock().newest.clone()?;
        WalName::parse(&newest).ok()
    }

    /// Records that a file could not be archived.
    pub fn failed(&self, why: &str) {
        let mut state = self.state.lock();
        let before = state.failure.take();
        let since_unix_ms = before.map_or_else(now_unix_ms, |before| before.since_unix_ms);
        state.failure = Some(ArchiveFailure {
            why: why.to_owned(),
            since_unix_ms,
        });
    }

    /// Records the error of the last upload of a partial segment.
    pub fn set_stream_failure(&self, why: Option<String>) {
        self.state.lock().stream_failure = why;
    }

    /// Runs until it is dropped.
    pub async fn run(&self) {
        // Times of PostgreSQL's last two answers, newest first.
        let mut answers = [None, None];
        let mut booted_ms = self.wall_ms(BootTime::default());
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            let before = std::mem::replace(&mut booted_ms, self.wall_ms(BootTime::default()));
            if before > booted_ms + CLOCK_STEP_MS {
                self.state.lock().coverage.set_back(before - booted_ms);
            }
            let status = Arc::clone(&self.status.borrow());
            let PostgresStatus::Primary(primary) = &status.own.postgres else {
                answers = [None, None];
                // A server that has not answered yet may still be the primary.
                if !matches!(
                    status.own.postgres,
                    PostgresStatus::Unknown { .. } | PostgresStatus::Unresponsive { .. }
                ) {
                    *self.state.lock() = ProgressState::default();
                }
                self.published
                    .send_if_modified(|published| published.take().is_some());
                continue;
            };
            let answered = status.postgres_answered_at;
            if answered != answers[0] {
                // The status may pair an answer's time with the previous answer's position, so date
                // the position by the answer before that.
                if let Some(at) = answers[1] {
                    let at_ms = self.wall_ms(at);
                    let mut state = self.state.lock();
                    state
                        .coverage
                        .record_flush(primary.timeline, at_ms, primary.flushed);
                }
                answers = [answered, answers[0]];
            }
            let report = self.report();
            self.published.send_if_modified(|published| {
                let is_new = published.as_ref() != Some(&report);
                *published = Some(report);
                is_new
            });
        }
    }

    /// Completes a segment without waiting for `archive_timeout`, which each promotion restarts. The
    /// last commits of the previous timeline can be restored only from the first segment of the new
    /// one, because recovery does not read a `.partial` file. The recovery point is also unknown
    /// until this process has archived a segment. Runs until it is dropped.
    pub async fn complete_first_segment(&self, sessions: &Sessions) {
        let mut done_in = None;
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            let state = Arc::clone(&self.status.borrow().state);
            let is_due = done_in != Some(state.epoch())
                && state.granted().is_some_and(|it| it.is_activated)
                && !state.is_draining()
                && self.state.lock().coverage.awaits_first_segment();
            // A failure is retried, and meanwhile the recovery point is reported as unknown.
            if is_due && sessions.switch_wal().await.is_ok() {
                done_in = Some(state.epoch());
            }
        }
    }

    fn report(&self) -> ArchiveReport {
        let entries = std::fs::read_dir(self.directory.join("archive_status"));
        let waiting = entries
            .into_iter()
            .flatten()
            .flatten()
            .filter(|entry| entry.file_name().as_encoded_bytes().ends_with(b".ready"))
            .count();
        let state = self.state.lock();
        ArchiveReport {
            newest: state.newest.clone(),
            recoverable_unix_ms: state.coverage.recoverable(),
            waiting: waiting as u64,
            failure: state.failure.clone(),
            stream_failure: state.stream_failure.clone(),
        }
    }
}
