//! Decides whether a timeline history file needs another copy in the archive.
//!
//! Every promotion submits all history files again, and they are never pruned. Storing each of them
//! would make the archive grow with the square of the number of timelines.

use super::archive::read_text;
use crate::format::names::{self, WalName};
use crate::{Error, Repository};

/// Whether the newest copy has this hash, shows no damage, and can be read by every current recipient.
/// Fails only if the store is unavailable: in any other doubt, a further copy does no harm.
pub(super) async fn is_stored(
    repository: &Repository,
    database: u64,
    name: &WalName,
    hash: &str,
) -> Result<bool, Error> {
    match check(repository, database, name, hash).await {
        Err(error) if error.is_denied() || !error.is_outage() => Ok(false),
        result => result,
    }
}

async fn check(
    repository: &Repository,
    database: u64,
    name: &WalName,
    hash: &str,
) -> Result<bool, Error> {
    let objects = repository.list(&name.folder(database)).await?;
    let Some(newest) = objects
        .last()
        .filter(|it| names::hash_of(it) == Some(names::short(hash)))
    else {
        return Ok(false);
    };
    if let Some(key) = names::data_key(newest) {
        let wrapped = repository.list(&names::wrapped_keys(database, key)).await?;
        let recipients = repository.recipients();
        let can_all_read = recipients
            .iter()
            .all(|it| wrapped.contains(&names::wrapped_key(database, key, it.as_str())));
        if recipients.is_empty() || !can_all_read {
            return Ok(false);
        }
    }
    match read_text(repository, newest).await {
        // A database host need not have a private key.
        Ok(_) | Err(Error::Locked { .. }) => Ok(true),
        Err(error) => Err(error),
    }
}
