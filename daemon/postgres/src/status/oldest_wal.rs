//! The oldest WAL that this server retains. A standby that needs earlier WAL cannot stream from it.

use std::time::Duration;

use cluster_core::Lsn;
use cluster_host::wal::segments_in;
use tokio::time::Instant;

use super::Observer;
use crate::{Error, Postgres};

/// How often `pg_wal` is listed. WAL is removed at checkpoints, which are less frequent.
const REFRESH_INTERVAL: Duration = Duration::from_secs(5);

impl Postgres {
    /// The start of the oldest segment in `pg_wal`, cached for [`REFRESH_INTERVAL`].
    pub(super) async fn oldest_wal(&self, observer: &mut Observer) -> Result<Option<Lsn>, Error> {
        if let Some((oldest, checked_at)) = observer.oldest_wal
            && checked_at.elapsed() < REFRESH_INTERVAL
        {
            return Ok(Some(oldest));
        }
        let segment_bytes = match observer.segment_bytes {
            Some(bytes) => bytes,
            None => self.control().read().await?.wal_segment_bytes,
        };
        observer.segment_bytes = Some(segment_bytes);
        let oldest = self.start_of_wal(segment_bytes).await?;
        observer.oldest_wal = oldest.map(|oldest| (oldest, Instant::now()));
        Ok(oldest)
    }

    /// The start of the oldest segment in `pg_wal`, if any can be listed.
    ///
    /// # Errors
    /// The volume does not respond.
    pub async fn start_of_wal(&self, segment_bytes: u64) -> Result<Option<Lsn>, Error> {
        self.on_disk(move |postgres| {
            let names = segments_in(&postgres.wal().path()).ok()?.into_iter();
            names.filter_map(|name| name.start(segment_bytes)).min()
        })
        .await
    }
}
