//! The encryption keys of an open repository.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;

use cluster_host::clock::now_unix_ms;

use super::data_keys::{self, DataKey};
use crate::codec::keys::{Identities, Recipient};
use crate::format::names;
use crate::{Error, Repository};

const DAY_MS: u64 = 24 * 3600 * 1000;

/// The configured keys, and a cache of the data keys in use.
pub(super) struct Keyring {
    recipients: Vec<Recipient>,
    identities: Identities,
    /// The data key for the WAL that this process archives, with its system identifier and day.
    wal_key: tokio::sync::Mutex<Option<((u64, u64), DataKey)>>,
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
        if self.recipients().is_empty() {
            return Ok(None);
        }
        let key = DataKey::generate(database, self.recipients())?;
        for (name, content) in key.objects {
            self.put_new(&name, content).await?;
        }
        Ok(Some(key.public))
    }

    /// The data key for the next WAL object. Its private half is in the repository on return, even if
    /// the repository has been replaced since the last call.
    pub(crate) async fn data_key_of_wal(&self, database: u64) -> Result<Option<Recipient>, Error> {
        if self.recipients().is_empty() {
            return Ok(None);
        }
        // S3 expires the objects of one UTC day together, so the key is never deleted before its WAL.
        let scope = (database, now_unix_ms() / DAY_MS);
        let key = match &mut *self.keyring.wal_key.lock().await {
            Some((known, key)) if *known == scope => key.clone(),
            cached => {
                let key = DataKey::generate(database, self.recipients())?;
                cached.insert((scope, key)).1.clone()
            }
        };
        for (name, content) in key.objects {
            let found = match self.can_read.load(Ordering::Relaxed) {
                true => self.size(&name).await,
                false => Ok(None),
            };
            match found {
                Ok(Some(_)) => {}
                Err(error) if !error.is_denied() => return Err(error),
                Ok(None) | Err(_) => drop(self.put_new(&name, content).await?),
            }
        }
        Ok(Some(key.public))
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
