//! Stores and reads the encrypted private halves of data keys; see [`crate::codec::keys`].

use age::x25519;
use bytes::Bytes;

use crate::codec::keys::{Identities, Recipient, key_file_text, new_identity};
use crate::format::names;
use crate::{Error, Put, Repository};

/// A new data key. Its private half exists only in encrypted form.
#[derive(Clone)]
pub(super) struct DataKey {
    pub public: Recipient,
    /// The name and content of one object for each reader.
    pub objects: Vec<(String, Bytes)>,
}

impl DataKey {
    pub fn generate(database: u64, readers: &[Recipient]) -> Result<DataKey, Error> {
        let identity = new_identity();
        let objects = readers
            .iter()
            .map(|reader| wrapped(database, &identity, reader));
        Ok(DataKey {
            public: Recipient::of(&identity),
            objects: objects.collect::<Result<_, _>>()?,
        })
    }
}

/// The object that holds the private half of a data key for one reader.
fn wrapped(
    database: u64,
    data_key: &x25519::Identity,
    reader: &Recipient,
) -> Result<(String, Bytes), Error> {
    let name = names::wrapped_key(database, Recipient::of(data_key).as_str(), reader.as_str());
    match age::encrypt(reader.key(), &key_file_text(data_key)) {
        Ok(content) => Ok((name, content.into())),
        Err(error) => Err(Error::BadKey {
            name,
            reason: error.to_string(),
        }),
    }
}

/// Stores the private half of a data key, encrypted for one reader. Idempotent.
pub(crate) async fn wrap(
    repository: &Repository,
    database: u64,
    data_key: &x25519::Identity,
    reader: &Recipient,
) -> Result<Put, Error> {
    let (name, content) = wrapped(database, data_key, reader)?;
    repository.put_new(&name, content).await
}

/// Decrypts the private half of a data key.
///
/// # Errors
/// Returns [`Error::Locked`] if no identity matches. Also fails on a store error or a damaged key.
pub(crate) async fn open(
    repository: &Repository,
    database: u64,
    data_key: &str,
) -> Result<x25519::Identity, Error> {
    for (public, identity) in repository.identities().pairs() {
        let name = names::wrapped_key(database, data_key, public.as_str());
        let Some(wrapped) = repository.get(&name).await? else {
            continue;
        };
        let invalid = |reason: String| Error::BadKey {
            name: name.clone(),
            reason,
        };
        let text = age::decrypt(identity, &wrapped).map_err(|error| invalid(error.to_string()))?;
        let text = String::from_utf8(text)
            .map_err(|_| invalid("the key is not valid UTF-8".to_owned()))?;
        let found = Identities::parse(&text).map_err(|error| invalid(error.to_string()))?;
        return match found.pairs().first() {
            Some((public, identity)) if public.as_str() == data_key => Ok(identity.clone()),
            Some(_) | None => Err(invalid("the key does not match its object name".to_owned())),
        };
    }
    // Only needed for the error message.
    let folder = names::wrapped_keys(database, data_key);
    let objects = repository.list(&folder).await.unwrap_or_default();
    let readers = objects.iter().filter_map(|object| names::reader_of(object));
    Err(Error::Locked {
        database,
        data: data_key.to_owned(),
        readers: readers.map(str::to_owned).collect(),
        given: repository
            .identities()
            .public()
            .map(ToString::to_string)
            .collect(),
    })
}

/// The result of trying to decrypt one data key.
#[derive(Debug)]
pub struct KeyCheck {
    /// System identifier of the database.
    pub database: u64,
    /// The public half of the data key.
    pub data: String,
    /// Whether decryption succeeded.
    pub opened: Result<(), Error>,
}

/// Tries to decrypt every data key of every database with the repository's identities.
///
/// # Errors
/// Fails on a store error.
pub async fn check(repository: &Repository) -> Result<Vec<KeyCheck>, Error> {
    let mut all = Vec::new();
    for (database, data_key) in data_keys(repository).await? {
        let opened = open(repository, database, &data_key).await.map(drop);
        all.push(KeyCheck {
            database,
            data: data_key,
            opened,
        });
    }
    Ok(all)
}

/// Encrypts every data key for another reader. For each key, returns whether it could be decrypted
/// and whether it was newly stored.
///
/// # Errors
/// Fails on a store error.
pub async fn add(
    repository: &Repository,
    reader: &Recipient,
) -> Result<Vec<(KeyCheck, Put)>, Error> {
    let mut all = Vec::new();
    for (database, data_key) in data_keys(repository).await? {
        let (opened, put) = match open(repository, database, &data_key).await {
            Ok(identity) => (Ok(()), wrap(repository, database, &identity, reader).await?),
            Err(error) => (Err(error), Put::AlreadyExists),
        };
        let checked = KeyCheck {
            database,
            data: data_key,
            opened,
        };
        all.push((checked, put));
    }
    Ok(all)
}

async fn data_keys(repository: &Repository) -> Result<Vec<(u64, String)>, Error> {
    let mut found = Vec::new();
    for database in super::identity::databases(repository).await? {
        let keys = repository.folders(&names::keys(database)).await?;
        found.extend(keys.into_iter().map(|data_key| (database, data_key)));
    }
    Ok(found)
}
