//! Handles a standby whose replay is blocked by a pause, an apply delay or a recovery conflict.
//!
//! The WAL that it has acknowledged is on disk, so its end of WAL is read from the files. That WAL
//! may continue on a later timeline than replay has reached.

use cluster_core::{Lsn, PostgresStatus, TimelineId};
use tokio_postgres::Row;

use crate::conf::config_files::APPLY_DELAY;
use crate::{Error, Postgres, Sessions, limits, sql};

/// Whether the startup process waits for a session, according to the columns `startup_wait` and
/// `startup_wait_type`. Source: the manual's tables of wait events.
pub(crate) fn is_in_conflict(row: &Row) -> bool {
    let event: Option<&str> = row.get("startup_wait");
    matches!(row.get("startup_wait_type"), Some("Lock" | "BufferPin"))
        || event.is_some_and(|event| event.starts_with("RecoveryConflict"))
}

impl Postgres {
    /// The timeline and the end of the last complete record on a running standby that is detached
    /// from all WAL sources.
    ///
    /// # Errors
    /// The server is not a standby, may still receive WAL, or its WAL cannot be read.
    pub async fn end_of_unreplayed_wal(&self) -> Result<(TimelineId, Lsn), Error> {
        let PostgresStatus::Standby(standby) = self.observe().await else {
            return Err(Error::not_running("no standby is running"));
        };
        if standby.follows.is_some() || standby.receiver.is_some() {
            return Err(Error::not_sealed("it may still receive WAL"));
        }
        let segment = self.control().read().await?.wal_segment_bytes;
        let replayed = standby.replayed;
        let own = self
            .wal()
            .timeline_on_disk(replayed, segment)
            .unwrap_or(standby.timeline);
        self.end_of_wal_after(own, replayed, standby.received).await
    }

    /// Where recovery would end if it continued from the record boundary `replayed` on timeline `own`.
    pub(crate) async fn end_of_wal_after(
        &self,
        own: TimelineId,
        replayed: Lsn,
        received: Option<Lsn>,
    ) -> Result<(TimelineId, Lsn), Error> {
        let segment = self.control().read().await?.wal_segment_bytes;
        for (timeline, fork) in self.wal().later_timelines(own, replayed)?.into_iter().rev() {
            // A history file may have arrived without any WAL.
            if self.wal().has_segment(timeline, fork, segment)
                && let Some(end) = self.wal().last_record(fork, timeline, segment).await?
            {
                return Ok((timeline, end));
            }
        }
        // Skip most of the WAL: received WAL has no gaps, and its last segment nearly always
        // contains a complete record.
        let received = received.unwrap_or(Lsn::ZERO);
        let last_segment_start = Lsn(received.0.saturating_sub(1) / segment * segment);
        if last_segment_start > replayed
            && let Some(end) = self
                .wal()
                .last_record(last_segment_start, own, segment)
                .await?
        {
            return Ok((own, end));
        }
        // If replay ended at a segment boundary, the next segment may not exist.
        let is_at_boundary = replayed.0.is_multiple_of(segment);
        if is_at_boundary && !self.wal().has_segment(own, replayed, segment) {
            return Ok((own, replayed));
        }
        let end = self.wal().last_record(replayed, own, segment).await?;
        Ok((own, end.unwrap_or(replayed)))
    }

    /// Whether a parameter is lower here than on the primary whose WAL is being replayed. Recovery
    /// then pauses, and resuming it would shut the server down.
    pub(crate) async fn has_insufficient_parameters(&self) -> Result<bool, Error> {
        let recorded = self.control().read().await?.recovery_parameters;
        let runs_with = self.sessions().running_recovery_parameters().await?;
        let is_lower = |(name, value)| recorded.get(name).is_some_and(|recorded| value < *recorded);
        Ok(runs_with.into_iter().any(is_lower))
    }

    /// Unblocks replay: resumes it, terminates conflicting sessions, and disables the apply delay
    /// until the configuration is next regenerated.
    ///
    /// # Errors
    /// The reload or a statement failed.
    pub async fn unblock_replay(&self) -> Result<(), Error> {
        // A value set with `ALTER SYSTEM` would override ours.
        if self.data().remove_from_auto_conf(APPLY_DELAY)? {
            tracing::warn!("removed {APPLY_DELAY} from postgresql.auto.conf");
        }
        self.edit_config(|inputs| inputs.replays_at_once = true)
            .await?;
        match self.sessions().resume_replay().await {
            Err(error) if error.is_refusal() => {
                // Without SQL the blockers cannot be identified. This also frees a connection slot.
                self.close_gate().await?;
                self.postmaster().terminate_clients(usize::MAX).await
            }
            resumed => resumed,
        }
    }
}

impl Sessions {
    async fn resume_replay(&self) -> Result<(), Error> {
        let session = self.shared().await?;
        let limit = limits::STATEMENT;
        session.batch(limit, sql::RESUME_REPLAY).await?;
        if is_in_conflict(&session.query_one(limit, sql::STARTUP_WAIT, &[]).await?) {
            let sessions: i64 = session
                .query_one(limit, sql::END_TRANSACTIONS, &[])
                .await?
                .get(0);
            tracing::warn!(
                sessions,
                "terminated open transactions because replay is blocked"
            );
        }
        Ok(())
    }
}
