//! The space that a repository takes, after compression and encryption.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::storage::identity;
use crate::{Error, Repository};

/// Stored sizes, in bytes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredSizes {
    /// Of each backup's own objects, by ID.
    pub backups: BTreeMap<String, u64>,
    /// Of the archived and streamed WAL.
    pub wal: u64,
    /// Of everything that belongs to a database.
    pub total: u64,
}

impl StoredSizes {
    /// Lists every object. Returns `None` for pgBackRest, whose files this crate does not list.
    ///
    /// # Errors
    /// Fails on a store error.
    pub async fn of(repository: &Repository) -> Result<Option<StoredSizes>, Error> {
        if repository.stanza().is_some() {
            return Ok(None);
        }
        let mut sizes = StoredSizes::default();
        for database in identity::databases(repository).await? {
            for (name, bytes) in repository.list_sizes(&database.to_string()).await? {
                let mut parts = name.split('/').skip(1);
                match (parts.next(), parts.next()) {
                    (Some("backup"), Some(id)) => {
                        *sizes.backups.entry(id.to_owned()).or_default() += bytes
                    }
                    (Some("wal" | "stream"), _) => sizes.wal += bytes,
                    _ => {}
                }
                sizes.total += bytes;
            }
        }
        Ok(Some(sizes))
    }
}
