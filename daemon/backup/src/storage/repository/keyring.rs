//! The encryption keys of an open repository.

use std::collections::BTreeMap;

use super::data_keys;
use crate::codec::keys::{Identities, Recipient};
use crate::format::names;
use crate::{Error, Repository};

/// The configured keys, and a cache of the data keys in use.
pub(super) struct Keyring {
    recipients: Vec<Recipient>,
    identities: Identities,
    /// The system identifier and data key for the WAL that this process archives.
    wal_key: tokio::sync::Mutex<Option<(u64, Recipient)>>,
    opened: tokio::sync::Mutex<BTreeMap<String, age::x25519::Identity>>,
}

impl Keyring {
    pub fn new(recipients: Vec<Recipient>, identities: Identities) -> Keyring {
        Keyring {
            recipients,
            identities,
            wal_key: tokio::sync::Mutex::default(),
            opened: tokio::sync::Mutex::default(),
        }
    }
}

impl Repository {
    /// The public keys that can read a backup. Empty if it is not encrypted.
    ///
    /// # Errors
    /// Fails on a store error, and if this handle cannot decrypt the backup.
    pub async fn readers_of(&self, backup: &crate::Manifest) -> Result<Vec<String>, Error> {
        let Some(key) = &backup.key else {
            return Ok(Vec::new());
        };
        self.open_key(backup.database, key).await?;
        let wrapped = self
            .list(&names::wrapped_keys(backup.database, key))
            .await?;
        Ok(wrapped
            .iter()
            .filter_map(|name| names::reader_of(name))
            .map(str::to_owned)
            .collect())
    }

    pub(crate) fn recipients(&self) -> &[Recipient] {
        &self.keyring.recipients
    }

    pub(crate) fn identities(&self) -> &Identities {
        &self.keyring.identities
    }

    /// Creates a data key. Returns `None` if encryption is disabled.
    pub(crate) async fn new_data_key(&self, database: u64) -> Result<Option<Recipient>, Error> {
        match self.keyring.recipients.as_slice() {
            [] => Ok(None),
            readers => data_keys::create(self, database, readers).await.map(Some),
        }
    }

    /// The data key for the WAL that this process archives, created on first use. Its private half
    /// is stored before any object that needs it.
    pub(crate) async fn data_key_of_wal(&self, database: u64) -> Result<Option<Recipient>, Error> {
        let mut cached = self.keyring.wal_key.lock().await;
        match &*cached {
            Some((key_database, key)) if *key_database == database => Ok(Some(key.clone())),
            Some(_) | None => {
                let key = self.new_data_key(database).await?;
                *cached = key.clone().map(|key| (database, key));
                Ok(key)
            }
        }
    }

    /// The key that decrypts an object, or `None` if the object is not encrypted.
    pub(crate) async fn key_of(&self, name: &str) -> Result<Option<age::x25519::Identity>, Error> {
        let (Some(data), Some(database)) = (names::data_key(name), names::database_of(name)) else {
            return Ok(None);
        };
        match self.open_key(database, data).await {
            Err(error @ Error::BadKey { .. }) => Err(Error::Corrupt {
                name: name.to_owned(),
                reason: error.to_string(),
            }),
            opened => opened.map(Some),
        }
    }

    /// The private half of a data key.
    pub(crate) async fn open_key(
        &self,
        database: u64,
        data: &str,
    ) -> Result<age::x25519::Identity, Error> {
        // Held meanwhile, so that parallel downloads fetch their key once.
        let mut opened = self.keyring.opened.lock().await;
        if let Some(key) = opened.get(data).cloned() {
            return Ok(key);
        }
        let key = data_keys::open(self, database, data).await?;
        opened.insert(data.to_owned(), key.clone());
        Ok(key)
    }
}
