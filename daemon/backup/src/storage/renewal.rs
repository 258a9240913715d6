//! Leases that are renewed for as long as a backup is written or read.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::time::Duration;

use cluster_host::clock::now_signed_ms;
use futures_util::future::join_all;

use crate::storage::holds::{self, Lease};
use crate::{Error, Manifest, Repository};

pub(crate) const HOUR_MS: i64 = 3600 * 1000;
/// An outage must not delay the result for leases that expire anyway.
const RELEASE_LIMIT: Duration = Duration::from_secs(5);

/// Objects are immutable, so each period has its own lease. Every attempt derives the same names.
#[derive(Clone)]
pub struct Hold {
    repository: Repository,
    database: u64,
    name: String,
    target: Option<String>,
    what: &'static str,
    by: String,
    began_ms: i64,
    period_ms: i64,
    /// How long a lease outlasts its period.
    grace_ms: i64,
}

impl Hold {
    /// Short, so that a killed process does not keep a full repository from being pruned.
    pub fn new(
        repository: &Repository,
        (database, backup): (u64, &str),
        name: String,
        what: &'static str,
        by: String,
    ) -> Self {
        Hold {
            repository: repository.clone(),
            database,
            name,
            target: Some(backup.to_owned()),
            what,
            by,
            began_ms: now_signed_ms(),
            period_ms: HOUR_MS / 12,
            grace_ms: HOUR_MS / 4,
        }
    }

    pub(crate) fn of_running(writer: &Repository, backup: &Manifest) -> Self {
        let (name, by) = (backup.id.clone(), backup.member.to_string());
        Hold {
            began_ms: backup.began_unix_ms,
            ..Hold::new(writer, (backup.database, &backup.id), name, "backup", by)
        }
    }

    pub(crate) fn of_parent(writer: &Repository, backup: &Manifest, grace_ms: i64) -> Self {
        Hold {
            target: backup.builds_on().last().cloned(),
            ..Hold::of_running(writer, backup).lasting(grace_ms)
        }
    }

    /// A separate hold, which outlasts its process by `grace_ms`.
    #[must_use]
    pub fn lasting(mut self, grace_ms: i64) -> Self {
        (self.period_ms, self.grace_ms) = (HOUR_MS, grace_ms);
        self
    }

    /// Takes a reader's first lease with [`holds::take`].
    pub async fn take(&mut self) -> Result<(), Error> {
        self.began_ms = now_signed_ms();
        match self.lease(self.began_ms / self.period_ms) {
            Some(lease) => holds::take(&self.repository, self.database, &lease).await,
            None => Ok(()),
        }
    }

    /// Stores the current period's lease.
    pub async fn extend(&self) -> Result<(), Error> {
        match self.lease(now_signed_ms() / self.period_ms) {
            Some(lease) => holds::add(&self.repository, self.database, &lease)
                .await
                .map(drop),
            None => Ok(()),
        }
    }

    /// Stores a lease in each period.
    pub async fn renew(&self) -> Infallible {
        loop {
            // The credentials need not allow leases, and the work fails if it loses an object.
            let _ = self.extend().await;
            tokio::time::sleep(Duration::from_millis(self.period_ms.unsigned_abs())).await;
        }
    }

    /// Removes the unexpired leases, including those of earlier attempts.
    pub async fn release(&self) {
        let (now, first) = (now_signed_ms(), self.began_ms / self.period_ms);
        let unexpired = (now - self.grace_ms) / self.period_ms..=now / self.period_ms;
        // A reader's first lease may be a lock, which does not expire.
        let periods: BTreeSet<_> = unexpired.chain([first]).collect();
        let releases = periods.into_iter().map(|period| async move {
            // Only a writer knows when its first attempt began.
            if let Some(lease) = self.lease(period)
                && (period >= first || !lease.is_for_writing())
            {
                holds::release(&self.repository, self.database, &lease.id).await;
            }
        });
        let _ = tokio::time::timeout(RELEASE_LIMIT, join_all(releases)).await;
    }

    fn lease(&self, period: i64) -> Option<Lease> {
        Some(Lease {
            id: format!("{}-{period}", self.name),
            backup: self.target.clone()?,
            what: self.what.to_owned(),
            by: self.by.clone(),
            expires_unix_ms: (period + 1) * self.period_ms + self.grace_ms,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn leases_of_a_killed_reader_are_short_and_its_successor_releases_them() {
        let dir = tempfile::tempdir().expect("a directory");
        let repository = Repository::open(&dir.path().display().to_string()).expect("opens");
        let hold = |name: &str| {
            Hold::new(
                &repository,
                (7, "b"),
                name.to_owned(),
                "restore",
                String::new(),
            )
        };
        for killed in [hold("ours"), hold("theirs")] {
            let lease = killed
                .lease(killed.began_ms / killed.period_ms - 1)
                .expect("a lease");
            assert!(lease.expires_unix_ms <= killed.began_ms + HOUR_MS / 4);
            holds::add(&repository, 7, &lease).await.expect("stored");
        }
        hold("ours").release().await;
        let left = holds::leases(&repository, 7).await.expect("listed");
        std::assert_matches!(&left[..], [lease] if lease.id.starts_with("theirs"));
    }
}
