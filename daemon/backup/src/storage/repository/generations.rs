//! Keeps the hosts that a quorum recovery has excluded from deleting anything.
//!
//! Objects are never overwritten, so [`Repository::delete`] and pgBackRest's expiry are the only
//! operations that can destroy data.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use super::Repository;
use crate::Error;
use crate::format::generation::{ClusterGeneration, require_latest};

/// How long one check covers further deletions. A prune deletes thousands of objects.
const CHECK_VALIDITY: Duration = Duration::from_secs(2);

/// The generation that a handle acts for.
#[derive(Clone, Default)]
pub(super) struct Claim {
    generation: Option<ClusterGeneration>,
    /// The database and the start of the last successful check.
    checked: Arc<Mutex<Option<(u64, Instant)>>>,
}

impl Claim {
    fn is_checked(&self, database: u64) -> bool {
        let checked = *self.checked.lock();
        checked.is_some_and(|(known, at)| known == database && at.elapsed() < CHECK_VALIDITY)
    }

    fn record_check(&self, database: u64, at: Instant) {
        *self.checked.lock() = Some((database, at));
    }
}

fn folder(database: u64) -> String {
    format!("{database}/generation/")
}

impl Repository {
    /// States which generation deletes through this handle.
    #[must_use]
    pub fn in_generation(mut self, generation: Option<ClusterGeneration>) -> Repository {
        if let Some(stanza) = &mut self.stanza {
            stanza.generation.clone_from(&generation);
        }
        self.claim = Claim {
            generation,
            checked: Arc::default(),
        };
        self
    }

    /// The generations that have marked a database.
    ///
    /// # Errors
    /// Fails on a store error.
    pub async fn generations(&self, database: u64) -> Result<Vec<ClusterGeneration>, Error> {
        if let Some(stanza) = &self.stanza {
            return Box::pin(stanza.generations()).await;
        }
        let folder = folder(database);
        let names = self.list(&folder).await?;
        let markers = names.iter().filter_map(|name| name.strip_prefix(&folder));
        Ok(markers.filter_map(ClusterGeneration::from_marker).collect())
    }

    /// Stops all earlier generations from deleting. Idempotent.
    ///
    /// # Errors
    /// Fails on a store error.
    pub async fn mark_generation(
        &self,
        database: u64,
        generation: &ClusterGeneration,
    ) -> Result<(), Error> {
        if let Some(stanza) = &self.stanza {
            let name = format!("generation/{}", generation.marker());
            return Box::pin(stanza.put_record(&name, b"")).await;
        }
        let name = format!("{}{}", folder(database), generation.marker());
        self.put_new(&name, "{}".into()).await.map(drop)
    }

    /// Fails unless this handle may delete objects of `database`.
    pub async fn require_latest_generation(&self, database: u64) -> Result<(), Error> {
        if self.claim.is_checked(database) {
            return Ok(());
        }
        let began = Instant::now();
        let markers = Box::pin(self.generations(database)).await?;
        require_latest(self.claim.generation.as_ref(), &markers)?;
        self.claim.record_check(database, began);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn generation(cluster: &str, number: u64) -> ClusterGeneration {
        let text = format!("{cluster}/{number:016x}");
        text.parse().expect("a generation")
    }

    #[tokio::test]
    async fn only_the_latest_generation_deletes() -> Result<(), Error> {
        let directory = tempfile::tempdir().expect("a directory");
        let repository = Repository::open(&directory.path().display().to_string())?;
        repository.mark_generation(7, &generation("a", 5)).await?;
        for (name, own, is_deleted) in [
            ("7/pin/1.json", None, false),
            ("7/pin/2.json", Some(generation("a", 1)), false),
            ("7/pin/3.json", Some(generation("a", 5)), true),
            ("7/pin/4.json", Some(generation("b", 1)), true),
            ("8/pin/5.json", None, true),
        ] {
            repository.put_new(name, "{}".into()).await?;
            let handle = repository.clone().in_generation(own);
            assert_eq!(handle.delete(name).await.is_ok(), is_deleted, "{name}");
            assert_eq!(repository.get(name).await?.is_none(), is_deleted, "{name}");
        }
        Ok(())
    }
}
