//! Observes the server without changing it: with SQL if it responds, otherwise from its files and
//! processes.
//!
//! [`Postgres::observe`] takes at most about two seconds. A restarted standby reports too low a
//! position for a while, so a position counts as its end of WAL only once recovery is shown to have
//! reached it.

mod oldest_wal;
mod rows;
mod without_sql;

use std::sync::atomic::Ordering;
use std::time::Duration;

use cluster_core::base::postgres::{Primary, Receiver};
use cluster_core::{Lsn, PostgresStatus, TimelineId};
use cluster_host::clock::millis;
use cluster_host::pid_file::{PidFile, ServerStatus};
use tokio::time::{Instant, timeout};

use self::without_sql::Evidence;
use crate::datadir::state::DataDirKind;
use crate::server::processes;
use crate::supervisor::ServerProcess;
use crate::{Error, Postgres, limits, sql};

/// The timeout for reading files, including the control file.
const FILES_LIMIT: Duration = Duration::from_secs(1);

/// A standby that keeps up with its primary replays the rest of its WAL within this time.
const SLOW_REPLAY: Duration = Duration::from_millis(500);
/// How long the postmaster may be blocked without running at all. A tracer stops it for less.
const BLOCKED_LIMIT: Duration = Duration::from_secs(1);

/// State carried from one observation to the next.
#[derive(Default)]
pub(crate) struct Observer {
    /// The postmaster PID and time of the last response, and whether it was a primary.
    last_answer: Option<(i32, Instant, bool)>,
    /// The `primary_conninfo` with which the server is not streaming, and since when.
    unattached: Option<(String, Instant)>,
    /// The receiver that reported `streaming` in the last observation.
    streamed: Option<i32>,
    /// The replay position while `restore_command` is set, and since when it has been unchanged.
    archive: Option<(Lsn, Instant)>,
    /// The postmaster PID and replay position, if the last observation saw the startup process
    /// waiting to retry.
    retry_seen: Option<(i32, Lsn)>,
    /// The postmaster PID and replay position of a pause, and whether too low a parameter caused
    /// it.
    paused_for_parameters: Option<((i32, Lsn), bool)>,
    /// No new session is opened before this time, so that a hung server does not accumulate
    /// backends.
    reconnect_after: Option<Instant>,
    /// The fork LSN of each timeline.
    forks: Vec<(TimelineId, Lsn)>,
    /// The WAL segment size in bytes.
    segment_bytes: Option<u64>,
    /// The start of the oldest retained WAL, and when it was determined.
    oldest_wal: Option<(Lsn, Instant)>,
    /// The postmaster PID and position at which a detached standby is stuck before its end of WAL,
    /// and since when.
    stalled: Option<((i32, Lsn), Instant)>,
    /// The postmaster that replays without a WAL receiver, and since when.
    replaying: Option<(i32, Instant)>,
    /// The postmaster PID and replay position after which the files contain no record.
    last_record: Option<(i32, Lsn)>,
    /// The PID and context switches of a blocked postmaster, and since when they are unchanged.
    blocked: Option<((i32, u64), Instant)>,
    /// For observations without SQL.
    evidence: Evidence,
}

impl Observer {
    /// Forgets where WAL ended, after it was extended without a WAL receiver.
    pub(crate) fn forget_end_of_wal(&mut self) {
        (self.last_record, self.retry_seen) = (None, None);
        self.evidence.forget_scan();
    }

    /// How long the standby has been configured with `conninfo` without streaming.
    fn unattached_for_ms(&mut self, conninfo: &str, receiver: Option<&Receiver>) -> Option<u64> {
        // A receiver reports `streaming` before it has connected, and a rejected one is replaced by
        // another. Only a receiver seen in two consecutive observations counts.
        let streaming = receiver.filter(|receiver| receiver.is_streaming);
        let streaming = streaming.map(|receiver| receiver.pid);
        let is_stable = streaming.is_some() && self.streamed == streaming;
        self.streamed = streaming;
        self.unattached = match self.unattached.take() {
            _ if is_stable || conninfo.is_empty() => None,
            None if streaming.is_some() => None,
            Some((to, since)) if to == conninfo => Some((to, since)),
            Some(_) | None => Some((conninfo.to_owned(), Instant::now())),
        };
        self.unattached
            .as_ref()
            .map(|(_, since)| millis(since.elapsed()))
    }

    /// Whether this postmaster has been replaying its local WAL for longer than a failover should wait.
    fn is_replay_slow(&mut self, postmaster: i32, is_replaying: bool) -> bool {
        unchanged_for(&mut self.replaying, is_replaying.then_some(postmaster)) >= Some(SLOW_REPLAY)
    }

    /// How long the archive has supplied nothing new.
    fn archive_silent_for_ms(&mut self, asks_archive: bool, replayed: Lsn) -> Option<u64> {
        unchanged_for(&mut self.archive, asks_archive.then_some(replayed)).map(millis)
    }
}

/// Tracks how long a value has stayed the same.
fn unchanged_for<T: PartialEq>(
    known: &mut Option<(T, Instant)>,
    value: Option<T>,
) -> Option<Duration> {
    if known.as_ref().map(|(known, _)| known) != value.as_ref() {
        *known = value.map(|value| (value, Instant::now()));
    }
    known.as_ref().map(|(_, since)| since.elapsed())
}

impl Postgres {
    /// The current status of this member's PostgreSQL server.
    pub async fn observe(&self) -> PostgresStatus {
        let process = self.postmaster().process_within(limits::PROMPT).await;
        self.observe_process(process).await.0
    }

    /// Whether the latest observation failed in a way that load can explain, such as a timeout.
    pub fn is_late(&self) -> bool {
        self.sessions().is_late.load(Ordering::Relaxed)
    }

    /// The primary as SQL shows it, with its walsenders and its exact flush position.
    pub async fn query_primary(&self) -> Option<Primary> {
        let process = self.postmaster().process_within(limits::PROMPT).await;
        match self.observe_process(process).await {
            (PostgresStatus::Primary(primary), None) => Some(primary),
            _ => None,
        }
    }

    /// Observes for a caller that has just asked the supervisor itself. Also returns the server's
    /// refusal if the status had to be obtained without SQL.
    pub async fn observe_process(
        &self,
        process: Result<ServerProcess, Error>,
    ) -> (PostgresStatus, Option<String>) {
        let mut observer = self.inner.observer.lock().await;
        let mut refusal = None;
        let unknown = |why| PostgresStatus::Unknown { why };
        let status = match process {
            Err(error) => unknown(error.to_string()),
            Ok(ServerProcess::None) => {
                match timeout(FILES_LIMIT, self.observe_stopped(&mut observer)).await {
                    Ok(status) => status.unwrap_or_else(|error| unknown(error.to_string())),
                    Err(_) => unknown(format!(
                        "could not read the data directory within {FILES_LIMIT:?}"
                    )),
                }
            }
            Ok(ServerProcess::Ending { .. }) => PostgresStatus::Stopping,
            Ok(ServerProcess::Running { pid, for_ms }) => {
                match self.query_status(&mut observer, pid).await {
                    Ok(status) => status,
                    Err(error) => {
                        let status = self
                            .status_after_error(&mut observer, pid, for_ms, &error)
                            .await;
                        if matches!(
                            status,
                            PostgresStatus::Primary(_) | PostgresStatus::Standby(_)
                        ) {
                            refusal = Some(error.server_message());
                        }
                        status
                    }
                }
            }
        };
        self.inner.sql_refusal.lock().clone_from(&refusal);
        (status, refusal)
    }

    async fn query_status(
        &self,
        observer: &mut Observer,
        pid: i32,
    ) -> Result<PostgresStatus, Error> {
        let had_session = !self.sessions().is_shared_closed();
        let last_answer = observer
            .last_answer
            .filter(|(answered, ..)| *answered == pid);
        // A primary that does not answer leaves the load balancers, so it gets longer than a standby.
        let limit = if had_session && matches!(last_answer, Some((_, _, true))) {
            limits::LATE
        } else {
            limits::OBSERVE
        };
        // Open sessions keep working while a blocked postmaster accepts no connection.
        let blocked = processes::blocked_at(pid).map(|switches| (pid, switches));
        if unchanged_for(&mut observer.blocked, blocked) >= Some(BLOCKED_LIMIT) {
            self.sessions().is_late.store(false, Ordering::Relaxed);
            return Err(Error::SqlTimedOut { limit });
        }
        // Between two logins the server is not asked, so `is_late` keeps its value.
        if !had_session && observer.reconnect_after > Some(Instant::now()) {
            let error = Error::SqlTimedOut { limit };
            return Err(self.sessions().explain_timeout(pid, error));
        }

        let mut answer = timeout(limit, self.query_server(observer, pid)).await;
        if matches!(&answer, Ok(Err(error)) if error.is_disconnect()) {
            self.sessions().close_shared();
            answer = timeout(limit, self.query_server(observer, pid)).await;
        }
        let answer = answer.unwrap_or(Err(Error::SqlTimedOut { limit }));
        let is_late = answer.as_ref().is_err_and(may_be_overload);
        self.sessions().is_late.store(is_late, Ordering::Relaxed);
        // On a busy host, a new session would take longer than the one that is late.
        let may_answer = matches!(answer, Err(Error::SqlTimedOut { .. }))
            && last_answer.is_some_and(|(_, at, _)| at.elapsed() < limits::LATE);
        if had_session && !may_answer && answer.as_ref().is_err_and(|error| !error.is_refusal()) {
            self.sessions().close_shared();
        }
        let status = answer.map_err(|error| self.sessions().explain_timeout(pid, error))?;
        observer.evidence = Evidence::from_query(pid, &status);
        Ok(status)
    }

    async fn observe_stopped(&self, observer: &mut Observer) -> Result<PostgresStatus, Error> {
        self.sessions().close_shared();
        observer.last_answer = None;
        observer.evidence = Evidence::default();
        observer.retry_seen = None;
        let inspection = self.on_disk(|postgres| {
            let (data, control) = (postgres.data(), postgres.control());
            let is_copy = data.join("backup_label").is_file();
            let flags = (data.has_standby_signal(), is_copy, postgres.rewind_state());
            (data.kind_by_files(), flags, control.cached().ok())
        });
        let (kind, (has_signal, is_copy, rewound), cached) = inspection.await?;
        let unusable = |why, clone_would_cure| PostgresStatus::Unusable {
            why,
            clone_would_cure,
        };
        match kind? {
            Some(DataDirKind::Empty) => return Ok(PostgresStatus::Empty),
            Some(DataDirKind::Unusable {
                why,
                clone_would_cure,
            }) => return Ok(unusable(why, clone_would_cure)),
            Some(DataDirKind::Adoptable { .. }) | None => {}
        }
        let control = match cached {
            Some(cached) => cached,
            None => match self.control().read().await {
                Ok(control) => control,
                Err(error) => return Ok(unusable(error.to_string(), true)),
            },
        };
        observer.segment_bytes = Some(control.wal_segment_bytes);
        if rewound.is_some_and(|rewound| rewound.is_unfinished(&control)) {
            let why = "the server was stopped after a rewind, before it reached a consistent state";
            return Ok(unusable(why.to_owned(), true));
        }
        let mut stopped = control.stopped(has_signal, is_copy);
        if stopped.clean && !stopped.was_in_recovery {
            stopped.restartable = self.on_disk(move |it| it.restartable(&control)).await?;
        }
        Ok(PostgresStatus::Stopped(stopped))
    }

    /// Runs `read` on a blocking thread, with a timeout. Only one runs at a time, because it may
    /// hang on the disk.
    pub(crate) async fn on_disk<T: Send + 'static>(
        &self,
        read: impl FnOnce(&Postgres) -> T + Send + 'static,
    ) -> Result<T, Error> {
        let failed = |why: &str| Error::Probe {
            what: "files",
            why: why.to_owned(),
        };
        let busy = std::sync::Arc::clone(&self.inner.is_reading_files);
        if busy.swap(true, Ordering::AcqRel) {
            return Err(failed("an earlier read has not completed"));
        }
        let postgres = self.clone();
        let thread = tokio::task::spawn_blocking(move || {
            let result = read(&postgres);
            busy.store(false, Ordering::Release);
            result
        });
        match timeout(FILES_LIMIT, thread).await {
            Ok(Ok(result)) => Ok(result),
            Ok(Err(_)) => Err(failed("the read was aborted")),
            Err(_) => Err(failed("the disk did not respond in time")),
        }
    }

    async fn query_server(
        &self,
        observer: &mut Observer,
        pid: i32,
    ) -> Result<PostgresStatus, Error> {
        let limit = limits::LATE;
        let session = self.sessions().shared().await?;
        // Read the walsenders before our own flush LSN, so that a walsender that appears ahead
        // really is (`docs/internals/design.md`, section 7). The queries are pipelined and run in
        // order.
        let query_both = async || {
            tokio::try_join!(
                biased;
                session.query(limit, sql::SENDERS, &[]),
                session.query_one(limit, sql::OBSERVE, &[]),
            )
        };
        let was_standby =
            matches!(observer.last_answer, Some((answered_pid, _, false)) if answered_pid == pid);
        let (senders, row) = match was_standby {
            // A standby's walsenders are not needed. Query again if it has been promoted since.
            true => match session.query_one(limit, sql::OBSERVE, &[]).await? {
                row if row.get("recovering") => (Vec::new(), row),
                _ => query_both().await?,
            },
            false => query_both().await?,
        };
        let recovering: bool = row.get("recovering");
        if recovering {
            self.note_running(observer, pid, false).await?;
            return self.standby(observer, pid, &row).await;
        }
        observer.retry_seen = None;
        // A primary whose files are gone does not count as responding, even if its session works.
        let status = self.primary(observer, &row, &senders).await?;
        self.note_running(observer, pid, true).await?;
        Ok(status)
    }

    /// The server has started successfully and is consistent.
    async fn note_running(
        &self,
        observer: &mut Observer,
        pid: i32,
        is_primary: bool,
    ) -> Result<(), Error> {
        observer.last_answer = Some((pid, Instant::now(), is_primary));
        observer.reconnect_after = None;
        if self.config().is_on_trial() {
            self.on_disk(|postgres| postgres.config().note_start_succeeded())
                .await??;
        }
        if self.has_rewind_flag() {
            self.on_disk(Postgres::clear_rewind_flag).await??;
        }
        Ok(())
    }

    /// The status of a server that refuses SQL, if its files and processes establish one.
    async fn status_after_refusal(
        &self,
        observer: &mut Observer,
        pid: i32,
        file: &PidFile,
    ) -> Option<PostgresStatus> {
        let status = timeout(
            FILES_LIMIT,
            Box::pin(self.observe_without_sql(observer, pid, file)),
        )
        .await;
        let status = status.ok()?.ok()??;
        let is_primary = !matches!(status, PostgresStatus::Standby(_));
        self.note_running(observer, pid, is_primary).await.ok()?;
        Some(status)
    }

    async fn status_after_error(
        &self,
        observer: &mut Observer,
        pid: i32,
        for_ms: u64,
        error: &Error,
    ) -> PostgresStatus {
        if *self.inner.stopping.lock() == Some(pid) {
            return PostgresStatus::Stopping;
        }
        let has_answered = observer
            .last_answer
            .is_some_and(|(answered, ..)| answered == pid);
        if (error.is_refusal() || !has_answered)
            && let Some(file) = self.pid_file(pid).await
        {
            if file.status == Some(ServerStatus::Stopping) {
                return PostgresStatus::Stopping;
            }
            if error.is_refusal()
                && let Some(status) = self.status_after_refusal(observer, pid, &file).await
            {
                return status;
            }
            // A restarted daemon must not mistake a slow primary for an interrupted promotion.
            if !has_answered
                && matches!(
                    timeout(FILES_LIMIT, self.is_in_production(&file)).await,
                    Ok(Ok(true))
                )
            {
                observer.last_answer = Some((pid, Instant::now(), true));
            }
        }
        match observer.last_answer {
            Some((answered, when, was_primary)) if answered == pid => {
                let now = Instant::now();
                if !error.is_refusal() && observer.reconnect_after.is_none_or(|after| after <= now)
                {
                    observer.reconnect_after = Some(now + Duration::from_millis(500));
                }
                let for_ms = millis(when.elapsed());
                PostgresStatus::Unresponsive {
                    for_ms,
                    was_primary,
                }
            }
            _ => PostgresStatus::Starting {
                for_ms,
                rewound_for: self.rewound_for().await,
            },
        }
    }
}

/// A timeout or a failed connection may be due to load. An error from the server or from its files is not.
fn may_be_overload(error: &Error) -> bool {
    !error.is_refusal() && error.sql_state().is_none() && !matches!(error, Error::File { .. })
}
