//! The leases that keep an unfinished backup and its parent from being pruned.

use std::convert::Infallible;
use std::time::Duration;

use cluster_host::clock::now_signed_ms;
use futures_util::future::join_all;

use crate::retention::ABORTED_AFTER_MS;
use crate::storage::holds::{self, Lease};
use crate::{Manifest, Repository};

pub(super) const HOUR_MS: i64 = 3600 * 1000;
/// An outage must not delay the result for leases that expire anyway.
const RELEASE_LIMIT: Duration = Duration::from_secs(5);

/// Objects are immutable, so each period has its own lease. Every attempt derives the same names.
pub(super) struct Hold<'a> {
    writer: &'a Repository,
    backup: &'a Manifest,
    target: Option<&'a String>,
    period_ms: i64,
    /// How long a lease outlasts its period.
    grace_ms: i64,
}

impl<'a> Hold<'a> {
    /// Lasts for as long as `backup` can be resumed.
    pub fn of_parent(writer: &'a Repository, backup: &'a Manifest) -> Self {
        Hold {
            writer,
            backup,
            target: backup.builds_on().last(),
            period_ms: HOUR_MS,
            grace_ms: ABORTED_AFTER_MS,
        }
    }

    /// Short, so that a full repository can be cleared of a backup whose worker was killed.
    pub fn of_running(writer: &'a Repository, backup: &'a Manifest) -> Self {
        Hold {
            writer,
            backup,
            target: Some(&backup.id),
            period_ms: HOUR_MS / 12,
            grace_ms: HOUR_MS / 4,
        }
    }

    pub async fn renew(&self) -> Infallible {
        loop {
            if let Some(target) = self.target {
                let period = now_signed_ms() / self.period_ms;
                let lease = Lease {
                    id: self.id(period),
                    backup: target.clone(),
                    what: "backup".to_owned(),
                    by: self.backup.member.to_string(),
                    expires_unix_ms: (period + 1) * self.period_ms + self.grace_ms,
                };
                // The credentials need not allow leases, and the backup is checked at its end.
                let _ = holds::add(self.writer, self.backup.database, &lease).await;
            }
            tokio::time::sleep(Duration::from_millis(self.period_ms.unsigned_abs())).await;
        }
    }

    /// Removes the unexpired leases.
    pub async fn release(&self) {
        if self.target.is_none() {
            return;
        }
        let now = now_signed_ms();
        let since = self.backup.began_unix_ms.max(now - self.grace_ms);
        let ids: Vec<_> = (since / self.period_ms..=now / self.period_ms)
            .map(|period| self.id(period))
            .collect();
        let releases = ids
            .iter()
            .map(|id| holds::release(self.writer, self.backup.database, id));
        let _ = tokio::time::timeout(RELEASE_LIMIT, join_all(releases)).await;
    }

    fn id(&self, period: i64) -> String {
        format!("{}-{period}", self.backup.id)
    }
}
