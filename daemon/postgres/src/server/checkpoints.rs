//! Runs a checkpoint, and reads the latest one.

use std::time::Duration;

use cluster_core::Lsn;

use crate::session::unsigned;
use crate::{Error, Sessions, limits, sql};

/// The latest completed checkpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LatestCheckpoint {
    /// The position of its WAL record.
    pub location: Lsn,
    /// The current `checkpoint_timeout`.
    pub timeout: Duration,
}

impl Sessions {
    /// Runs CHECKPOINT in a separate session, because it may take long.
    pub async fn checkpoint(&self, limit: Duration) -> Result<(), Error> {
        self.connect_with(limit)
            .await?
            .batch(limit, "CHECKPOINT")
            .await
    }

    /// Reads the latest completed checkpoint.
    pub async fn latest_checkpoint(&self) -> Result<LatestCheckpoint, Error> {
        let row = self.query_one(limits::STATEMENT, sql::LATEST_CHECKPOINT, &[]);
        let row = row.await?;
        Ok(LatestCheckpoint {
            location: Lsn(unsigned(row.get(0))),
            timeout: Duration::from_secs(unsigned(row.get(1))),
        })
    }
}
