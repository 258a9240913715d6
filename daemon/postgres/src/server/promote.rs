//! Promotes a standby onto exactly the timeline allocated through Raft, and verifies the result.
//!
//! PostgreSQL picks the first number above its own timeline that has no history file. Placeholder
//! history files make it skip the other numbers. A placeholder above the server's own timeline is
//! fatal at the next start, so such files are removed after a failed promotion and before every
//! start.
//!
//! On a running primary the placeholders stay: a standby on an earlier timeline requests the
//! history of *every* number in between, and cannot continue if one is missing.

use std::time::Duration;

use cluster_core::features::backups::state::archive_position::ArchivePosition;
use cluster_core::{Epoch, Lsn, PostgresStatus, TimelineId, WalEnd};
use cluster_host::files;
use cluster_host::wal::{SegmentName, timeline_of};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};
use tokio_postgres::error::SqlState;

use super::activity::ProgressWatch;
use super::{priority, processes};
use crate::options::{ConfigInputs, Gate};
use crate::session::{parse_timeline, unsigned};
use crate::supervisor::ServerProcess;
use crate::{Error, Postgres, Sessions, WalDir, durable_file, limits, sql};

/// How often the end of recovery is polled.
const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// On a busy host, a receiver requested before the reload may start after it. It then exits at
/// once; this timeout is a generous estimate.
const LATE_RECEIVER_TIMEOUT: Duration = Duration::from_millis(500);

/// How often a server that refuses SQL is checked; every attempt forks a backend.
const POLL_WITHOUT_SQL: Duration = Duration::from_millis(20);

/// Connection slots that the daemon needs to activate a new primary.
const OWN_SESSIONS: usize = 3;

/// The suffix of the incomplete last segment of a timeline.
const PARTIAL: &str = ".partial";

/// The result of a promotion.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Promotion {
    /// The new timeline, as requested.
    pub timeline: TimelineId,
    /// The LSN at which it forked.
    pub fork: Lsn,
}

/// A standby that is detached from all WAL sources.
struct SealedStandby {
    /// The timeline of the last restartpoint.
    checkpointed: TimelineId,
    /// The end of the replayed WAL.
    end: Lsn,
    /// The WAL segment size in bytes.
    segment: u64,
}

impl Postgres {
    /// Promotes a sealed standby (one detached from all WAL sources) onto `timeline`. The guard
    /// must hold an armed lease for `epoch`. `archived` is how far the previous primary has archived.
    /// It fails after `limit` without progress.
    ///
    /// The server is closed to new clients first. On success, `standby.signal` has been recreated
    /// under the running primary, and the caller must call [`Postgres::end_standby_sessions`].
    /// After an error that follows the promotion request, the server's state is unknown: kill it
    /// and start a new epoch.
    pub async fn promote(
        &self,
        epoch: Epoch,
        timeline: TimelineId,
        archived: Option<ArchivePosition>,
        limit: Duration,
    ) -> Result<Promotion, Error> {
        let begin = Instant::now();
        let log_step =
            |what| tracing::debug!(what, ms = begin.elapsed().as_millis() as u64, "promotion");
        let _lock = self.inner.change_lock.lock().await;
        let sealed = self.require_sealed().await?;
        log_step("sealed");
        if self.config().inputs().gate == Gate::Open {
            let closed = ConfigInputs {
                gate: Gate::Closed,
                ..self.config().inputs()
            };
            self.apply_config_locked(&closed).await?;
        }
        if !self.config().inputs().keeps_sessions {
            let superuser = &self.options().superuser;
            self.postmaster().terminate_logins(superuser).await?;
        }
        self.wal().remove_leftover_comments()?;
        let newest = self
            .wal()
            .write_placeholders(timeline, sealed.checkpointed)?;
        let end = WalEnd {
            timeline: newest,
            lsn: sealed.end,
        };
        self.remove_unused_segments(end).await;
        // A gap in the WAL archive is better than a cluster without a primary.
        if self.options().archive_command.is_some()
            && let Err(error) = self.inherit_archiving(archived, end, sealed.segment)
        {
            tracing::error!(%error, "could not resubmit WAL for archiving before the promotion; the archive may have \
             a gap");
        }
        log_step("placeholders written");
        let promoted = self
            .leave_recovery_with_identifier(epoch, sealed.checkpointed, limit)
            .await;
        log_step("out of recovery");
        if !matches!(promoted, Ok(found) if found == timeline) {
            // A placeholder above the server's own timeline is fatal at its next start.
            self.wal().remove_placeholders()?;
        }
        let found = promoted?;
        if found != timeline {
            self.kill("promoted onto an unexpected timeline").await?;
            return Err(Error::WrongTimeline {
                wanted: timeline,
                found,
            });
        }
        self.data().write_standby_signal()?;
        let fork = self.wal().fork_of(timeline)?.ok_or(Error::TimelineTaken {
            wanted: timeline,
            why: "its history file is missing".to_owned(),
        })?;
        log_step("signal");
        Ok(Promotion { timeline, fork })
    }

    /// Terminates the client sessions that were opened on the standby, unless
    /// `keep_standby_sessions` is set. They were read-only and could now write.
    pub async fn end_standby_sessions(&self) -> Result<(), Error> {
        if self.config().inputs().keeps_sessions {
            return Ok(());
        }
        match self.sessions().end_client_sessions().await {
            Err(error) if error.is_refusal() || error.is_disconnect() || error.is_timeout() => {
                self.postmaster().terminate_clients(usize::MAX).await
            }
            ended => ended.map(drop),
        }
    }

    async fn require_sealed(&self) -> Result<SealedStandby, Error> {
        let not_sealed = |why: &str| Err(Error::not_sealed(why));
        let pid = match self.postmaster().process().await? {
            ServerProcess::Running { pid, .. } => pid,
            ServerProcess::None => {
                return Err(Error::not_running("stopped"));
            }
            ServerProcess::Ending { why } => return Err(Error::NotRunning { why }),
        };
        let row = match self.sessions().query_row(pid, sql::IS_SEALED).await {
            Err(error) if error.is_refusal() || error.is_timeout() => {
                return self.require_sealed_without_sql().await;
            }
            row => row?,
        };
        if !row.get::<_, bool>("recovering") {
            return not_sealed("it is already a primary");
        }
        if row.get::<_, bool>("follows") {
            return not_sealed("primary_conninfo or restore_command is still set");
        }
        let begin = Instant::now();
        while processes::receiver(pid).is_some() {
            if begin.elapsed() > LATE_RECEIVER_TIMEOUT {
                return not_sealed("its WAL receiver is still running");
            }
            sleep(POLL_INTERVAL).await;
        }
        let timeline: i32 = row.get("timeline");
        let number = |name: &str| unsigned(row.get(name));
        Ok(SealedStandby {
            checkpointed: TimelineId(u32::try_from(timeline).unwrap_or(0)),
            end: Lsn(number("ended")),
            segment: number("segment"),
        })
    }

    async fn require_sealed_without_sql(&self) -> Result<SealedStandby, Error> {
        match self.observe().await {
            PostgresStatus::Standby(standby)
                if standby.follows.is_none()
                    && standby.receiver.is_none()
                    && standby.at_end_of_wal =>
            {
                let control = self.control().read().await?;
                Ok(SealedStandby {
                    checkpointed: control.checkpoint_timeline,
                    end: standby.verified_end(),
                    segment: control.wal_segment_bytes,
                })
            }
            _ => Err(Error::not_sealed(
                "it is not a detached standby at the end of its WAL",
            )),
        }
    }

    /// Like [`Postgres::leave_recovery`], and has the new history file identify this promotion.
    async fn leave_recovery_with_identifier(
        &self,
        epoch: Epoch,
        checkpointed: TimelineId,
        limit: Duration,
    ) -> Result<TimelineId, Error> {
        let cluster = self.config().inputs().cluster_id;
        let parents = self
            .wal()
            .append_promotion_comment(checkpointed, cluster.as_deref())?;
        let promoted = self.leave_recovery(epoch, limit).await;
        // The archiver and the next start remove it too.
        if let Err(error) = self.wal().remove_promotion_comment(&parents) {
            tracing::warn!(%error, "could not restore the history file of the previous timeline");
        }
        promoted
    }

    /// Requests the promotion and waits for recovery to end. Returns the new timeline.
    async fn leave_recovery(&self, epoch: Epoch, limit: Duration) -> Result<TimelineId, Error> {
        let ServerProcess::Running { pid, .. } = self.postmaster().process().await? else {
            let why = self.log().describe_exit("it exited before the promotion");
            return Err(Error::NotRunning { why });
        };
        self.data().block_starts();
        let startup = processes::startup_sleep_count(pid);
        durable_file::replace(&self.data().join("promote"), b"", self.owner())?;
        if let Err(error) = self.supervisor().promote(epoch.0).await {
            durable_file::remove(&self.data().join("promote"))?;
            return Err(error.into());
        }
        let mut watch = ProgressWatch::new(self, limit);
        loop {
            let row = self.sessions().query_row(pid, sql::PROMOTED_ONTO).await;
            match row.map(|row| row.get::<_, Option<String>>(0)) {
                Ok(Some(hex)) => {
                    if let Some((startup, _)) = startup {
                        priority::restore_after_recovery(pid, startup);
                    }
                    return parse_timeline(&hex);
                }
                Ok(None) => {}
                Err(error) => {
                    if !matches!(
                        self.postmaster().process().await?,
                        ServerProcess::Running { .. }
                    ) {
                        let why = self.log().describe_exit("it exited during the promotion");
                        return Err(Error::NotRunning { why });
                    }
                    if error.sql_state() == Some(&SqlState::TOO_MANY_CONNECTIONS) {
                        // The server is closed to clients, so they cannot take these slots again.
                        self.postmaster().terminate_clients(OWN_SESSIONS).await?;
                    } else if let PostgresStatus::Primary(primary) = self.observe().await {
                        return Ok(primary.timeline);
                    }
                    sleep(POLL_WITHOUT_SQL).await;
                }
            }
            watch.check(Some(pid), "waiting for progress of the promotion")?;
            sleep(POLL_INTERVAL).await;
        }
    }
}

impl WalDir {
    /// Runs [`WalDir::copy_parent_segment`] in the background, because it may copy a segment that
    /// only a lagging standby needs. Idempotent. A failure is only logged.
    pub fn spawn_parent_segment_copy(&self, timeline: TimelineId) -> JoinHandle<()> {
        let wal = self.clone();
        tokio::task::spawn_blocking(move || {
            if let Err(error) = wal.copy_parent_segment(timeline) {
                tracing::warn!(
                    %error,
                    "could not copy the last WAL segment of the previous timeline; a standby \
                     on an older timeline may need to be cloned"
                );
            }
        })
    }

    /// Keeps the last segment of the parent timeline available under its normal name.
    ///
    /// A promotion renames that segment to `.partial`, so that it is not archived as complete. If
    /// the parent timeline began in the same segment, a standby on the timeline before it requests
    /// the segment by its normal name, and could not continue without this copy.
    fn copy_parent_segment(&self, timeline: TimelineId) -> Result<(), Error> {
        let wal = self.path();
        let lines = self.history_of(timeline)?;
        let [.., begin, end] = lines[..] else {
            return Ok(());
        };
        let mut names = files::names(&wal).into_iter().flatten();
        let partial =
            names.find(|name| timeline_of(name) == Some(end.parent) && name.ends_with(PARTIAL));
        let Some(partial) = partial.map(|name| wal.join(name)) else {
            return Ok(());
        };
        let metadata = partial.metadata().map_err(Error::file("read", &partial))?;
        let segment = metadata.len().max(1);
        let name = SegmentName::at(end.parent, end.end, segment);
        let path = name.path_in(&wal);
        if begin.end.0 / segment != end.end.0 / segment || path.exists() {
            return Ok(());
        }
        let bytes = std::fs::read(&partial).map_err(Error::file("read", &partial))?;
        // A copy rather than a hard link, because PostgreSQL recycles segments and the `.partial`
        // file is still to be archived. The copy is first marked as done, so that it is never
        // archived.
        let status = wal.join("archive_status");
        durable_file::replace(&status.join(format!("{name}.done")), b"", self.owner)?;
        durable_file::replace(&path, &bytes, self.owner)
    }
}

impl Sessions {
    async fn query_row(
        &self,
        postmaster: i32,
        statement: &str,
    ) -> Result<tokio_postgres::Row, Error> {
        let session = self.shared().await;
        let session = session.map_err(|error| self.explain_timeout(postmaster, error))?;
        session.query_one(limits::STATEMENT, statement, &[]).await
    }
}
