//! Looks at the server: SQL when it answers, files and processes otherwise. Changes nothing.
//!
//! `observe` never takes longer than about a second. The surprises are all in the proof that
//! recovery has reached the end of its WAL: a restarted standby under-reports for a while
//! (hazards B3 to B5, X1), so a position counts only with that proof.

mod rows;
mod without_sql;

use std::sync::atomic::Ordering;
use std::time::Duration;

use cluster_core::model::postgres::{Primary, Receiver};
use cluster_core::model::{Lsn, PostgresStatus, TimelineId};
use tokio::time::{Instant, timeout};

use self::without_sql::{Evidence, PidFile};
use super::control_data::ControlData;
use super::data_dir::DataDirKind;
use super::supervisor::ServerProcess;
use super::{Error, Postgres, lock, sql};

/// Looking at files, the control file included.
const FILES_LIMIT: Duration = Duration::from_secs(1);

/// What one look remembers for the next.
#[derive(Default)]
pub(super) struct Observer {
    /// Postmaster, moment and role of the last answer.
    last_answer: Option<(i32, Instant, bool)>,
    /// Since when the server has been pointed at this upstream without streaming.
    unattached: Option<(String, Instant)>,
    /// The receiver that called itself streaming in the last look.
    streamed: Option<i32>,
    /// How far replay was when the archive was asked last for what comes next, and since when.
    archive: Option<(Lsn, Instant)>,
    /// Postmaster, replay position: the last look saw the retry wait here.
    retry_seen: Option<(i32, Lsn)>,
    /// Postmaster and replay position of a pause, and whether a parameter is the reason.
    paused_short: Option<((i32, Lsn), bool)>,
    /// No new session before this moment: a hung server must not collect backends.
    reconnect_after: Option<Instant>,
    /// Where each timeline began.
    forks: Vec<(TimelineId, Lsn)>,
    /// Bytes of a WAL segment.
    pub(super) segment_bytes: Option<u64>,
    /// Where the oldest WAL that is kept begins, and when that was looked up.
    pub(super) oldest_wal: Option<(Lsn, Instant)>,
    /// Postmaster and position at which a detached standby stands short of its end, and since when.
    stalled: Option<((i32, Lsn), Instant)>,
    /// For observations without SQL.
    evidence: Evidence,
}

impl Observer {
    /// How long the standby has been pointed at `conninfo` without streaming.
    fn unattached_for_ms(&mut self, conninfo: &str, receiver: Option<&Receiver>) -> Option<u64> {
        // A receiver calls itself streaming before it has connected, and one that is refused is followed by the next: only
        // what is still there in the next look ends the waiting.
        let streams = receiver.filter(|it| it.is_streaming);
        let streams = streams.map(|it| it.pid);
        let lasts = streams.is_some() && self.streamed == streams;
        self.streamed = streams;
        self.unattached = match self.unattached.take() {
            _ if lasts || conninfo.is_empty() => None,
            None if streams.is_some() => None,
            Some((to, since)) if to == conninfo => Some((to, since)),
            Some(_) | None => Some((conninfo.to_owned(), Instant::now())),
        };
        self.unattached
            .as_ref()
            .map(|(_, since)| milliseconds(since.elapsed()))
    }

    /// How long the archive has supplied nothing new.
    fn archive_silent_for_ms(&mut self, asks_archive: bool, replayed: Lsn) -> Option<u64> {
        unchanged_for(&mut self.archive, asks_archive.then_some(replayed)).map(milliseconds)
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
    /// What this member's PostgreSQL is right now.
    pub async fn observe(&self) -> PostgresStatus {
        let process = self.process_within(self.limits().connect).await;
        self.observe_process(process).await.0
    }

    /// The primary as SQL shows it, with its walsenders and its exact flush position.
    pub async fn query_primary(&self) -> Option<Primary> {
        let process = self.process_within(self.limits().connect).await;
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
        let status = match process {
            Err(error) => PostgresStatus::Unknown {
                why: error.to_string(),
            },
            Ok(ServerProcess::None) => {
                match timeout(FILES_LIMIT, self.observe_stopped(&mut observer)).await {
                    Ok(status) => status,
                    Err(_) => PostgresStatus::Unknown {
                        why: format!("the data directory did not answer within {FILES_LIMIT:?}"),
                    },
                }
            }
            Ok(ServerProcess::Ending { .. }) => PostgresStatus::Stopping,
            Ok(ServerProcess::Running { pid, for_ms }) => {
                match self.query_status(&mut observer, pid).await {
                    Ok(status) => status,
                    Err(error) => {
                        let status = self
                            .explain_silence(&mut observer, pid, for_ms, &error)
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
        lock(&self.inner.sql_refusal).clone_from(&refusal);
        (status, refusal)
    }

    async fn query_status(
        &self,
        observer: &mut Observer,
        pid: i32,
    ) -> Result<PostgresStatus, Error> {
        let limit = self.limits().observe;
        let mut answer = timeout(limit, self.ask(observer, pid)).await;
        if matches!(&answer, Ok(Err(error)) if error.is_disconnect()) {
            self.drop_session().await;
            answer = timeout(limit, self.ask(observer, pid)).await;
        }
        let answer = answer.unwrap_or(Err(Error::SqlTimedOut { limit }));
        if answer.as_ref().is_err_and(|error| !error.is_refusal()) {
            self.drop_session().await;
        }
        let status = answer.map_err(|error| self.explain_timeout(pid, error))?;
        observer.evidence = Evidence::from_query(pid, &status);
        Ok(status)
    }

    async fn observe_stopped(&self, observer: &mut Observer) -> PostgresStatus {
        self.drop_session().await;
        observer.last_answer = None;
        observer.evidence = Evidence::default();
        observer.retry_seen = None;
        let looked = self.on_disk(|it| {
            let is_copy = it.data_path("backup_label").is_file();
            let signs = (it.has_standby_signal(), is_copy, it.rewound());
            (it.kind_by_files(), signs, it.known_control_data().ok())
        });
        let (kind, (has_signal, is_copy, rewound), known) = match looked.await {
            Ok((Ok(kind), signs, known)) => (kind, signs, known),
            Ok((Err(error), ..)) | Err(error) => {
                return PostgresStatus::Unknown {
                    why: error.to_string(),
                };
            }
        };
        match kind {
            Some(DataDirKind::Empty) => return PostgresStatus::Empty,
            Some(DataDirKind::Unusable {
                why,
                clone_would_cure,
            }) => {
                return PostgresStatus::Unusable {
                    why,
                    clone_would_cure,
                };
            }
            Some(DataDirKind::Adoptable { .. }) | None => {}
        }
        let found = |control: &ControlData| match rewound {
            Some(rewound) if rewound.is_unfinished(control) => PostgresStatus::Unusable {
                why: "it was rewound, and stopped before it was consistent".to_owned(),
                clone_would_cure: true,
            },
            Some(_) | None => PostgresStatus::Stopped(control.stopped(has_signal, is_copy)),
        };
        let control = match known {
            Some(known) => Ok(known),
            None => self.control_data().await,
        };
        match (self.kind_by_control(&control), control) {
            (
                DataDirKind::Unusable {
                    why,
                    clone_would_cure,
                },
                _,
            ) => PostgresStatus::Unusable {
                why,
                clone_would_cure,
            },
            (DataDirKind::Empty, _) => PostgresStatus::Empty,
            (DataDirKind::Adoptable { .. }, Err(error)) => PostgresStatus::Unknown {
                why: error.to_string(),
            },
            (DataDirKind::Adoptable { .. }, Ok(control)) => {
                observer.segment_bytes = Some(control.wal_segment_bytes);
                found(&control)
            }
        }
    }

    /// Looks at files on a thread that may hang with its disk, one at a time.
    pub(super) async fn on_disk<T: Send + 'static>(
        &self,
        look: impl FnOnce(&Postgres) -> T + Send + 'static,
    ) -> Result<T, Error> {
        let failed = |why: &str| Error::Probe {
            what: "files",
            why: why.to_owned(),
        };
        let busy = std::sync::Arc::clone(&self.inner.probes.files);
        if busy.swap(true, Ordering::AcqRel) {
            return Err(failed("an earlier look has not come back"));
        }
        let postgres = self.clone();
        let thread = tokio::task::spawn_blocking(move || {
            let seen = look(&postgres);
            busy.store(false, Ordering::Release);
            seen
        });
        match timeout(FILES_LIMIT, thread).await {
            Ok(Ok(seen)) => Ok(seen),
            Ok(Err(_)) => Err(failed("the look was given up")),
            Err(_) => Err(failed("the disk did not answer in time")),
        }
    }

    async fn ask(&self, observer: &mut Observer, pid: i32) -> Result<PostgresStatus, Error> {
        if let Some(after) = observer.reconnect_after
            && Instant::now() < after
            && self
                .kept_session()
                .lock()
                .await
                .as_ref()
                .is_none_or(|session| session.is_closed())
        {
            return Err(Error::SqlTimedOut {
                limit: self.limits().observe,
            });
        }
        let limit = self.limits().observe;
        let session = self.session().await?;
        // The walsenders first, our own flush afterwards: a sender that is ahead then really is
        // ahead (DESIGN section 7, hazards X28). Both are sent at once; the server answers in order.
        let ask_both = async || {
            tokio::try_join!(
                biased;
                session.query(limit, sql::SENDERS, &[]),
                session.query_one(limit, sql::OBSERVE, &[]),
            )
        };
        let was_standby = matches!(observer.last_answer, Some((asked, _, false)) if asked == pid);
        let (senders, row) = match was_standby {
            // Nobody asks for a standby's own; one that was promoted since is asked again.
            true => match session.query_one(limit, sql::OBSERVE, &[]).await? {
                row if row.get("recovering") => (Vec::new(), row),
                _ => ask_both().await?,
            },
            false => ask_both().await?,
        };
        let recovering: bool = row.get("recovering");
        if recovering {
            self.note_running(observer, pid, false).await?;
            return self.standby(observer, pid, &row).await;
        }
        observer.retry_seen = None;
        // A primary whose files are gone has not answered, whatever its session says.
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
        if self.is_on_trial() {
            self.on_disk(|it| it.note_answer()).await??;
        }
        if self.has_rewind_note() {
            self.on_disk(Postgres::forget_rewind).await??;
        }
        Ok(())
    }

    /// The status of a server that refuses SQL, if its files and processes establish one.
    async fn explain_refusal(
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

    async fn explain_silence(
        &self,
        observer: &mut Observer,
        pid: i32,
        for_ms: u64,
        error: &Error,
    ) -> PostgresStatus {
        if *lock(&self.inner.stopping) == Some(pid) {
            return PostgresStatus::Stopping;
        }
        let has_answered = observer
            .last_answer
            .is_some_and(|(answered, ..)| answered == pid);
        if (error.is_refusal() || !has_answered)
            && let Some(file) = self.pid_file(pid).await
        {
            if file.is_stopping {
                return PostgresStatus::Stopping;
            }
            if error.is_refusal()
                && let Some(status) = self.explain_refusal(observer, pid, &file).await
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
                let for_ms = milliseconds(when.elapsed());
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

fn milliseconds(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}
