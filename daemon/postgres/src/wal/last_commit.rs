//! The last commit in the WAL that a standby has replayed.

use cluster_backup::format::lineage::{self, Histories, SegmentSize};
use cluster_backup::restore::target::LocalWal;
use cluster_core::{Lsn, WalEnd};

use crate::{Error, WalDir};

impl WalDir {
    /// The time of the last commit up to `until`, in Unix milliseconds. `None` if none is found
    /// after `since`. `segment` is `wal_segment_size` in bytes.
    pub async fn last_commit(
        &self,
        since: Lsn,
        until: WalEnd,
        segment: u64,
    ) -> Result<Option<u64>, Error> {
        let wal = self.clone();
        let unusable = |why: String| Error::Unusable { why };
        let search = tokio::task::spawn_blocking(move || -> Result<Option<u64>, Error> {
            let size = SegmentSize::new(segment);
            let size = size.ok_or_else(|| unusable(format!("invalid segment size {segment}")))?;
            let switches = wal.switches_of(until.timeline)?;
            let lines: Vec<_> = switches.into_iter().map(|switch| switch.line).collect();
            let histories = Histories::from([(until.timeline, lines)]);
            let local = LocalWal {
                directory: wal.path(),
                size,
                path: lineage::path(&histories, until.timeline),
            };
            let found = local.last_commit(since, until.lsn);
            found.map_err(Error::file("read", &local.directory))
        });
        search.await.map_err(|error| unusable(error.to_string()))?
    }
}
