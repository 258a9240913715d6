//! The state of PostgreSQL's WAL archiver.

use std::time::Duration;

use cluster_core::features::backups::state::archive_position::{ArchivePosition, Inheritance};
use cluster_core::{Epoch, Lsn, WalEnd};
use cluster_host::wal::{SegmentName, segments_in};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::session::unsigned;
use crate::{Error, Postgres, Sessions, limits};

/// The file in the state directory with [`ArchivePosition::since`].
const SINCE_FILE: &str = "archive-since.json";

/// At the start of a segment, `pg_walfile_name` depends on the version.
const SWITCH: &str = "SELECT pg_walfile_name(pg_switch_wal() - 1)";

/// The flush position is read before the listing, so every segment before it has a status file.
const STATUS: &str = "\
SELECT (extract(epoch FROM last_archived_time) * 1000)::int8, \
(last_failed_time > greatest(last_archived_time, pg_postmaster_start_time())) IS TRUE, \
ready.file, (SELECT min(pid) FROM pg_stat_get_activity(NULL) WHERE backend_type = 'archiver'), \
pg_walfile_name(flushed + 1), pg_size_bytes(current_setting('wal_segment_size')), \
extract(epoch FROM current_setting('archive_timeout')::interval)::int8, pg_current_snapshot()::text, \
ready.segment, ready.history FROM pg_stat_archiver, pg_current_wal_flush_lsn() flushed, LATERAL (\
SELECT left(min(name COLLATE \"C\"), -6) AS file, left(min(name COLLATE \"C\") FILTER (WHERE length(name) = 30), -6) AS segment, \
left(min(name COLLATE \"C\") FILTER (WHERE name LIKE '%.history.ready'), -6) AS history \
FROM pg_ls_dir('pg_wal/archive_status') name WHERE name LIKE '%.ready' AND flushed IS NOT NULL) ready";

/// What PostgreSQL knows about its calls of `archive_command`.
#[derive(Clone, Debug)]
pub struct ArchiverStatus {
    /// When a call last succeeded.
    pub archived_unix_ms: Option<u64>,
    /// Whether the last call failed.
    pub has_failed: bool,
    /// The oldest file that is ready for archiving.
    pub waiting: Option<String>,
    /// The oldest such segment.
    pub waiting_segment: Option<String>,
    /// The oldest such history file.
    pub waiting_history: Option<String>,
    /// The archiver process, if it is running.
    pub pid: Option<i32>,
    /// The segment that is being written.
    pub current: String,
    /// `wal_segment_size`.
    pub segment_bytes: u64,
    /// `archive_timeout`; zero if it is off.
    pub timeout: Duration,
    /// A text that changes whenever a transaction ends.
    pub snapshot: String,
}

impl ArchiverStatus {
    /// `earlier` is the segment that was being written at the previous check.
    pub fn position(&self, epoch: Epoch, since: Lsn, earlier: &str) -> Option<ArchivePosition> {
        let current = self.current.as_str();
        let name = self
            .waiting_segment
            .as_deref()
            .unwrap_or(current)
            .min(current);
        let first = SegmentName::parse(name)?;
        let history = self.waiting_history.as_deref();
        Some(ArchivePosition {
            epoch,
            timeline: history
                .is_none_or(|file| file > name)
                .then_some(first.timeline),
            start: first.start(self.segment_bytes)?,
            since,
            is_late: name < earlier,
        })
    }

    /// Makes the archiver retry now. After three failures it would sleep for a minute.
    pub fn wake(&self) {
        if let Some(pid) = self.pid {
            // This only sets the latch of the process, which may have exited.
            let _ = kill(Pid::from_raw(pid), Signal::SIGUSR1);
        }
    }
}

impl Postgres {
    /// Before a promotion, submits what the `previous` primary may not have archived.
    pub(crate) fn inherit_archiving(
        &self,
        previous: Option<ArchivePosition>,
        end: WalEnd,
        segment_bytes: u64,
    ) -> Result<(), Error> {
        let (wal, state) = (self.wal().path(), self.state_dir());
        let names = segments_in(&wal).map_err(Error::file("list", &wal))?;
        let oldest = names.iter().filter_map(|it| it.start(segment_bytes)).min();
        let Inheritance { first, since } =
            Inheritance::of(previous, oldest.unwrap_or(end.lsn), end);
        self.wal()
            .resubmit_for_archiving(end.timeline, end.lsn, segment_bytes, first)?;
        // The oldest WAL stands in if this write is lost, so the promotion does not wait for the disk.
        state.replace(SINCE_FILE, &state.encode(SINCE_FILE, &(end.lsn, since))?)
    }

    /// [`ArchivePosition::since`] of a primary that was promoted at `fork`, if it was recorded.
    pub fn archives_since(&self, fork: Lsn) -> Option<Lsn> {
        let recorded: Option<(Lsn, Lsn)> = self.state_dir().read_json(SINCE_FILE);
        recorded
            .filter(|(at, _)| *at == fork)
            .map(|(_, since)| since)
    }
}

impl Sessions {
    /// Completes the current WAL segment and returns its name. The checkpoint ensures that the
    /// segment is not empty, and that a standby's next backup needs no earlier WAL.
    ///
    /// # Errors
    /// The server is not a primary, or does not finish within `limit`.
    pub async fn complete_segment(&self, limit: Duration) -> Result<Option<String>, Error> {
        let session = self.connect_with(limit).await?;
        session.batch(limit, "CHECKPOINT").await?;
        let rows = session.query(limit, SWITCH, &[]).await?;
        Ok(rows.first().and_then(|row| row.get(0)))
    }

    /// Like [`Sessions::complete_segment`], but without a checkpoint. Does nothing to an empty segment.
    ///
    /// # Errors
    /// The server is not a primary, or does not respond.
    pub async fn switch_wal(&self) -> Result<Option<String>, Error> {
        Ok(self.query_one(limits::STATEMENT, SWITCH, &[]).await?.get(0))
    }

    /// The state of the archiver.
    ///
    /// # Errors
    /// The server is not a primary, or does not respond.
    pub async fn archiver(&self) -> Result<ArchiverStatus, Error> {
        let row = self.query_one(limits::STATEMENT, STATUS, &[]).await?;
        Ok(ArchiverStatus {
            archived_unix_ms: row.get::<_, Option<i64>>(0).map(i64::unsigned_abs),
            has_failed: row.get(1),
            waiting: row.get(2),
            waiting_segment: row.get(8),
            waiting_history: row.get(9),
            pid: row.get(3),
            current: row.get(4),
            segment_bytes: unsigned(row.get(5)),
            timeout: Duration::from_secs(unsigned(row.get(6))),
            snapshot: row.get(7),
        })
    }
}
