//! Objects of the cluster's audit log, below `SYSTEM_IDENTIFIER/audit`. They are never pruned.
//!
//! They are encrypted directly for the repository's recipients, so the `age` tool can decrypt them.
//! A pgBackRest repository holds none.

use crate::{Error, Repository};

/// The limit on what is read from one folder, which holds at most a few megabytes of entries.
const MAX_FOLDER_BYTES: u64 = 32 << 20;

/// Creates an object, unless it exists.
///
/// # Errors
/// Fails on a store error.
pub async fn store(repository: &Repository, name: &str, content: &[u8]) -> Result<(), Error> {
    if repository.stanza().is_some() {
        return Ok(());
    }
    repository.put_private_record(name, content).await
}

/// The objects in a folder, or none if the credentials do not allow listing.
///
/// # Errors
/// Fails on any other store error.
pub async fn list(repository: &Repository, folder: &str) -> Result<Vec<String>, Error> {
    if repository.stanza().is_some() {
        return Ok(Vec::new());
    }
    match repository.list(folder).await {
        Err(error) if error.is_denied() => Ok(Vec::new()),
        listed => listed,
    }
}

/// The decrypted content of the objects in a folder, concatenated.
///
/// # Errors
/// Fails on a store error, without a matching key, or if the objects are implausibly large.
pub async fn read_all(repository: &Repository, folder: &str) -> Result<Vec<u8>, Error> {
    let mut content = Vec::new();
    for name in list(repository, folder).await? {
        let bytes = repository.size(&name).await?.unwrap_or(0);
        if bytes.saturating_add(content.len() as u64) > MAX_FOLDER_BYTES {
            return Err(Error::Refused(format!(
                "{folder} holds more than {MAX_FOLDER_BYTES} bytes"
            )));
        }
        content.extend(repository.get_record(&name).await?);
    }
    Ok(content)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Options;
    use crate::codec::keys;

    #[tokio::test]
    async fn objects_are_encrypted_and_need_the_key_only_for_reading() {
        let directory = tempfile::tempdir().unwrap();
        let key = directory.path().join("key");
        let location = directory.path().join("repository").display().to_string();
        let mut options = Options {
            recipients: vec![keys::generate(&key).unwrap()],
            ..Options::default()
        };
        let writer = Repository::open_with(&location, options.clone()).unwrap();
        for _ in 0..2 {
            store(&writer, "7/audit/a.jsonl", b"text").await.unwrap();
        }
        let names = list(&writer, "7/audit").await.unwrap();
        assert_eq!(names, ["7/audit/a.jsonl.age"]);
        assert!(read_all(&writer, "7/audit").await.is_err());
        options.identity = Some(key);
        let reader = Repository::open_with(&location, options).unwrap();
        assert_eq!(read_all(&reader, "7/audit").await.unwrap(), b"text");
    }
}
