//! Probes whether a store can serve as a repository, and which operations the credentials allow.

use std::io::Write as _;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use cluster_host::error_chain;

use crate::storage::{directory, upload};
use crate::{Error, Put, Repository};

/// The prefix of the test objects. It cannot clash with a system identifier.
const FOLDER: &str = "check";

/// Larger than one part of a multipart upload, in bytes.
const LARGE: usize = 9 << 20;

/// The result of one operation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProbeStep {
    /// A short description of the operation.
    pub operation: &'static str,
    /// The error, or `None` if the operation succeeded.
    pub problem: Option<String>,
}

/// The results of a probe.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ProbeReport {
    /// The operations, in the order they were attempted.
    pub steps: Vec<ProbeStep>,
    /// The store overwrote an existing object, so archiving to it could destroy data.
    pub is_overwritten: bool,
}

const PUT: &str = "store an object";
const NO_OVERWRITE: &str = "refuse to overwrite an object";
const MULTIPART: &str = "store a multipart object";
const READ: &str = "read";
const LIST: &str = "list";
const DELETE: &str = "delete";

impl ProbeReport {
    /// Whether a member can archive WAL and take backups with these credentials.
    pub fn is_writable(&self) -> bool {
        let can = |operation: &str| {
            let tried = self.steps.iter().find(|step| step.operation == operation);
            tried.is_some_and(|step| step.problem.is_none())
        };
        can(PUT) && can(NO_OVERWRITE) && can(MULTIPART) && !self.is_overwritten
    }

    fn record<T>(&mut self, operation: &'static str, outcome: Result<T, Error>) -> Option<T> {
        let (found, problem) = match outcome {
            Ok(found) => (Some(found), None),
            Err(error) => (None, Some(error_chain(&error))),
        };
        self.steps.push(ProbeStep { operation, problem });
        found
    }
}

/// Probes the store with test objects, and removes them if permitted.
///
/// # Errors
/// Fails if the repository is managed by pgBackRest or is of a read-only kind.
pub async fn check(repository: &Repository, run_id: &str) -> Result<ProbeReport, Error> {
    repository.require_writable()?;
    let name = |of: &str| format!("{FOLDER}/{run_id}/{of}");
    let (small, large) = (name("small"), name("large"));
    let mut check = ProbeReport::default();
    let put = repository.put_new(&small, Bytes::from_static(b"first"));
    if check.record(PUT, put.await).is_none() {
        // No test object exists, so only the permissions can be checked.
        check.record(READ, repository.get(&small).await);
        check.record(LIST, repository.list(FOLDER).await);
        return Ok(check);
    }
    let again = repository.put_new(&small, Bytes::from_static(b"second"));
    let again = again.await.and_then(|put| match put {
        Put::AlreadyExists => Ok(()),
        Put::Stored => Err(overwrites()),
    });
    check.is_overwritten = matches!(again, Err(Error::Refused(_)));
    check.record(NO_OVERWRITE, again);
    let stored = upload::upload(repository, &large, LARGE as u64, |mut parts| {
        let written = parts
            .write_all(&vec![7; LARGE])
            .and_then(|()| parts.finish());
        written.map_err(|_| Error::Aborted("an upload"))
    });
    check.record(MULTIPART, stored.await);
    let read = repository.get(&small).await.and_then(|found| match found {
        Some(text) if text == "first" => Ok(()),
        Some(_) => Err(overwrites()),
        None => Err(Error::Refused("the test object is missing".to_owned())),
    });
    check.record(READ, read);
    let listed = repository.list(&format!("{FOLDER}/{run_id}")).await;
    let listed = listed.and_then(|names| {
        if names.contains(&small) {
            Ok(())
        } else {
            Err(Error::Refused(format!(
                "{small} is missing from the listing"
            )))
        }
    });
    check.record(LIST, listed);
    let mut deleted = Ok(());
    for name in [&small, &large] {
        deleted = deleted.and(repository.delete(name).await);
    }
    check.record(DELETE, deleted);
    Ok(check)
}

/// Fails if WAL or backups of `database` could not be stored. It is cheap enough to repeat, and
/// leaves one object in an object store. pgBackRest offers no such test.
pub async fn require_write_access(
    repository: &Repository,
    database: Option<u64>,
) -> Result<(), Error> {
    if repository.is_directory() {
        let root = PathBuf::from(repository.location());
        let probe = tokio::task::spawn_blocking(move || directory::probe(&root, database));
        probe.await.map_err(|_| Error::Aborted("a write probe"))??;
    } else if repository.stanza().is_none() {
        // A store checks the permission before it finds that the object exists.
        repository
            .put_new(&format!("{FOLDER}/writable"), Bytes::from_static(b"yes"))
            .await?;
    }
    Ok(())
}

/// A temporary object with which hosts find out whether they write to the same place: only the
/// first one can create it. This needs no permission to read.
pub struct SharedToken {
    place: Repository,
    name: String,
}

impl SharedToken {
    /// For a directory that does not exist yet, the token is in its nearest ancestor that does.
    pub fn new(repository: &Repository, number: u64) -> Result<SharedToken, Error> {
        if !repository.is_directory() {
            return Ok(SharedToken {
                place: repository.clone(),
                name: format!("{FOLDER}/{number:016x}"),
            });
        }
        let root = Path::new(repository.location());
        let existing = root.ancestors().find(|path| path.exists()).unwrap_or(root);
        Ok(SharedToken {
            place: Repository::open(&existing.to_string_lossy())?,
            name: format!(".{FOLDER}-{number:016x}"),
        })
    }

    /// Creates the token unless another host has.
    pub async fn put(&self, host: &str) -> Result<Put, Error> {
        self.place.put_new(&self.name, host.to_owned().into()).await
    }

    /// Removes the token if it exists.
    pub async fn remove(&self) -> Result<(), Error> {
        self.place.delete(&self.name).await
    }
}

fn overwrites() -> Error {
    let reason = "the store overwrote an existing object; a repository requires conditional writes";
    Error::Refused(reason.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn directory_passes_probe_and_is_left_empty() {
        let dir = tempfile::tempdir().expect("a directory");
        let repository = Repository::open(&dir.path().display().to_string()).expect("opens");
        let found = check(&repository, "1").await.expect("tried");
        assert!(found.is_writable(), "{found:?}");
        assert!(
            found.steps.iter().all(|step| step.problem.is_none()),
            "{found:?}"
        );
        assert_eq!(
            repository.list("").await.expect("listed"),
            Vec::<String>::new()
        );
    }
}
