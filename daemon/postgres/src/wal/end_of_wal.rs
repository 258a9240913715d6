//! The end of WAL on disk, for a server that is stopped or receives no WAL.

use std::time::Duration;

use cluster_backup::wal::wal_reader;
use cluster_backup::wal::wal_reader::Segments;
use cluster_core::{Lsn, TimelineId};

use crate::{Error, Postgres, ServerProcess, WalDir};

/// Long enough to read all WAL since the last checkpoint.
const LIMIT: Duration = Duration::from_secs(300);

impl Postgres {
    /// The end of the last valid record of `timeline` on a stopped server. `from` is the start of a
    /// record (such as a checkpoint's REDO location) or the end of one.
    pub async fn end_of_wal_on_disk(&self, from: Lsn, timeline: TimelineId) -> Result<Lsn, Error> {
        self.postmaster().require_stopped().await?;
        let segment = self.control().read().await?.wal_segment_bytes;
        let end = read_end(self.wal().segments(timeline, segment), from).await?;
        end.ok_or_else(|| Error::EndOfWal {
            from,
            why: "there is no valid record at this position".to_owned(),
        })
    }

    /// Where recovery will end on a standby that is stopped, or was started without an upstream and is
    /// not consistent yet.
    pub async fn end_of_recovery(&self) -> Result<(TimelineId, Lsn), Error> {
        if let ServerProcess::Running { pid, .. } = self.postmaster().process().await?
            && (self.config().inputs().upstream.is_some() || self.upstream_loaded_at(pid).is_none())
        {
            return Err(Error::not_sealed("it may still receive WAL"));
        }
        let is_copy = self.data().join("backup_label").exists();
        let control = self.control().read().await?;
        let from = control.checkpoint;
        let (timeline, end) = self
            .end_of_wal_after(control.checkpoint_timeline, from, None)
            .await?;
        if is_copy || control.backup_end_required || end <= from || end < control.min_recovery_end {
            let why = "the WAL is not known to reach a consistent state".to_owned();
            return Err(Error::EndOfWal { from, why });
        }
        Ok((timeline, end))
    }
}

impl WalDir {
    /// The end of the last valid record of `timeline`, if that is after `from`, which may be inside a
    /// record. The caller ensures that no WAL is written meanwhile.
    pub(crate) async fn last_record(
        &self,
        from: Lsn,
        timeline: TimelineId,
        segment: u64,
    ) -> Result<Option<Lsn>, Error> {
        let end = read_end(self.segments(timeline, segment), from).await?;
        Ok(end.filter(|end| *end > from))
    }

    /// Whether the segment of `timeline` that contains `at` may exist. If that cannot be determined,
    /// reading it reports the error.
    pub fn has_segment(&self, timeline: TimelineId, at: Lsn, segment: u64) -> bool {
        let path = self.segments(timeline, segment).path(at);
        path.try_exists().unwrap_or(true)
    }

    pub(super) fn segments(&self, timeline: TimelineId, size: u64) -> Segments {
        Segments {
            directory: self.path(),
            timeline,
            size,
        }
    }
}

async fn read_end(segments: Segments, from: Lsn) -> Result<Option<Lsn>, Error> {
    let reading = tokio::task::spawn_blocking(move || wal_reader::end_of_wal(&segments, from));
    let message = match tokio::time::timeout(LIMIT, reading).await {
        Ok(Ok(Ok(end))) => return Ok(end),
        Ok(Ok(Err(error))) => error.to_string(),
        Ok(Err(error)) => error.to_string(),
        Err(_elapsed) => format!("reading took longer than {} s", LIMIT.as_secs()),
    };
    Err(Error::EndOfWal { from, why: message })
}
