//! Protects backups from pruning: operators set pins, and running restores and verifications take
//! leases that expire.
//!
//! A restore writes its lease and then rereads the manifest. Pruning deletes the manifests and then
//! rereads the leases. At least one of them therefore sees the other.
//!
//! A full directory has no room for a lease. The reader then locks the backup's folder instead.

use std::fs::{File, TryLockError};
use std::path::Path;

use parking_lot::Mutex;
use rustix::fs::{Mode, OFlags};
use serde::{Deserialize, Serialize};

use crate::format::names;
use crate::{Error, Put, Repository};

/// The folders that this process has locked, with their lease IDs.
static LOCKS: Mutex<Vec<(String, File)>> = Mutex::new(Vec::new());

/// Keeps a backup until an operator unpins it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Pin {
    /// The backup ID.
    pub backup: String,
    /// The operator's reason.
    pub why: String,
    /// The user who pinned the backup.
    pub by: String,
    /// When the backup was pinned, in Unix milliseconds.
    pub at_unix_ms: i64,
}

/// Keeps a backup while an operation uses it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Lease {
    /// The lease ID.
    pub id: String,
    /// The backup ID.
    pub backup: String,
    /// The operation: `restore`, `verify` or `backup`.
    pub what: String,
    /// The user and host that started the operation.
    pub by: String,
    /// When the lease expires, in Unix milliseconds.
    pub expires_unix_ms: i64,
}

impl Lease {
    /// Whether it belongs to a backup in progress, which has no manifest yet.
    pub fn is_for_writing(&self) -> bool {
        self.what == "backup"
    }
}

fn open_folder(repository: &Repository, database: u64, backup: &str) -> Option<File> {
    let path = Path::new(repository.location()).join(names::of_backup(database, backup, ""));
    let flags = OFlags::DIRECTORY | OFlags::CLOEXEC;
    Some(rustix::fs::open(path, flags, Mode::empty()).ok()?.into())
}

fn pin_name(database: u64, backup: &str) -> String {
    format!("{database}/pin/{backup}.json")
}

fn lease_name(database: u64, id: &str) -> String {
    format!("{database}/lease/{id}.json")
}

/// Pins a backup.
///
/// # Errors
/// Fails on a store error, or if the backup is already pinned.
pub async fn pin(repository: &Repository, database: u64, pin: &Pin) -> Result<(), Error> {
    let name = pin_name(database, &pin.backup);
    match repository.put_json(&name, pin).await? {
        Put::Stored => Ok(()),
        Put::AlreadyExists => {
            let existing: Option<Pin> = repository.get_json(&name).await?;
            let existing =
                existing.map_or_else(String::new, |pin| format!(" by {}: {}", pin.by, pin.why));
            Err(Error::Refused(format!(
                "backup {} is already pinned{existing}",
                pin.backup
            )))
        }
    }
}

/// Removes a pin.
///
/// # Errors
/// Fails on a store error, or if the backup is not pinned.
pub async fn unpin(repository: &Repository, database: u64, backup: &str) -> Result<(), Error> {
    let name = pin_name(database, backup);
    match repository.get(&name).await? {
        Some(_) => repository.delete(&name).await,
        None => Err(Error::Refused(format!("backup {backup} is not pinned"))),
    }
}

/// Lists the pins of a database.
///
/// # Errors
/// Fails on a store error or an unreadable pin, because the backup that it protects is then
/// unknown.
pub async fn pins(repository: &Repository, database: u64) -> Result<Vec<Pin>, Error> {
    repository.documents(&format!("{database}/pin")).await
}

/// Lists the leases of a database, including expired ones.
///
/// # Errors
/// Fails on a store error or an unreadable lease.
pub async fn leases(repository: &Repository, database: u64) -> Result<Vec<Lease>, Error> {
    let mut leases = repository.documents(&format!("{database}/lease")).await?;
    if !repository.is_directory() {
        return Ok(leases);
    }
    for backup in repository.folders(&names::backups(database)).await? {
        let tried = open_folder(repository, database, &backup).map(|folder| folder.try_lock());
        if let Some(Err(TryLockError::WouldBlock)) = tried {
            leases.push(Lease {
                id: backup.clone(),
                backup,
                what: "read".to_owned(),
                by: "a process that has locked its folder".to_owned(),
                expires_unix_ms: i64::MAX,
            });
        }
    }
    Ok(leases)
}

/// Takes a lease, then checks that the backup still exists.
///
/// # Errors
/// Fails on a store error, such as read-only credentials, or if the backup has just been pruned.
pub async fn take(repository: &Repository, database: u64, lease: &Lease) -> Result<(), Error> {
    match add(repository, database, lease).await {
        Err(error) if error.is_full() && repository.is_directory() => {
            // This blocks only for the instant in which `leases` tests the lock.
            let folder = open_folder(repository, database, &lease.backup);
            let folder = folder
                .filter(|folder| folder.lock_shared().is_ok())
                .ok_or(error)?;
            LOCKS.lock().push((lease.id.clone(), folder));
        }
        stored => stored.map(drop)?,
    }
    match crate::storage::manifest::read(repository, database, &lease.backup).await? {
        Some(_) => Ok(()),
        None => {
            release(repository, database, &lease.id).await;
            Err(Error::Refused(format!(
                "backup {} has just been pruned",
                lease.backup
            )))
        }
    }
}

/// Stores a lease without reading anything.
pub(crate) async fn add(
    repository: &Repository,
    database: u64,
    lease: &Lease,
) -> Result<Put, Error> {
    repository
        .put_json(&lease_name(database, &lease.id), lease)
        .await
}

/// Releases a lease. One that cannot be deleted is left to expire.
pub async fn release(repository: &Repository, database: u64, id: &str) {
    LOCKS.lock().retain(|(lease, _)| lease != id);
    if let Err(error) = repository.delete(&lease_name(database, id)).await {
        tracing::debug!(%error, id, "could not release the backup lease; it will expire");
    }
}
