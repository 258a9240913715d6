//! The encryption keys of an open repository.

use std::collections::BTreeMap;
use std::sync::PoisonError;

use crate::keys::{self, Identities, Recipient};
use crate::{Error, Repository, names};

/// Keys, and those of them that were needed already.
pub(super) struct Vault {
    recipients: Vec<Recipient>,
    identities: Identities,
    /// The data key of the WAL that is archived now, and of which database.
    of_wal: tokio::sync::Mutex<Option<(u64, Recipient)>>,
    opened: std::sync::Mutex<BTreeMap<String, age::x25519::Identity>>,
}

impl Vault {
    pub fn new(recipients: Vec<Recipient>, identities: Identities) -> Vault {
        Vault {
            recipients,
            identities,
            of_wal: tokio::sync::Mutex::default(),
            opened: std::sync::Mutex::default(),
        }
    }
}

impl Repository {
    pub(crate) fn recipients(&self) -> &[Recipient] {
        &self.vault.recipients
    }

    pub(crate) fn identities(&self) -> &Identities {
        &self.vault.identities
    }

    /// A data key of its own for a backup; none where nothing is encrypted.
    pub(crate) async fn new_data_key(&self, database: u64) -> Result<Option<Recipient>, Error> {
        match self.vault.recipients.as_slice() {
            [] => Ok(None),
            readers => keys::make(self, database, readers).await.map(Some),
        }
    }

    /// The data key of the WAL that is archived in this program's life; made when it is first needed. The
    /// private half is stored before anything that needs it.
    pub(crate) async fn data_key_of_wal(&self, database: u64) -> Result<Option<Recipient>, Error> {
        let mut known = self.vault.of_wal.lock().await;
        match &*known {
            Some((of, key)) if *of == database => Ok(Some(key.clone())),
            Some(_) | None => {
                let key = self.new_data_key(database).await?;
                *known = key.clone().map(|key| (database, key));
                Ok(key)
            }
        }
    }

    /// What opens an object; none when it is not encrypted.
    pub(crate) async fn key_of(&self, name: &str) -> Result<Option<age::x25519::Identity>, Error> {
        let (Some(data), Some(database)) = (names::data_key(name), names::database_of(name)) else {
            return Ok(None);
        };
        self.open_key(database, data).await.map(Some)
    }

    /// The private half of a data key.
    pub(crate) async fn open_key(
        &self,
        database: u64,
        data: &str,
    ) -> Result<age::x25519::Identity, Error> {
        let opened = || {
            self.vault
                .opened
                .lock()
                .unwrap_or_else(PoisonError::into_inner)
        };
        if let Some(key) = opened().get(data).cloned() {
            return Ok(key);
        }
        let key = keys::open(self, database, data).await?;
        opened().insert(data.to_owned(), key.clone());
        Ok(key)
    }
}
