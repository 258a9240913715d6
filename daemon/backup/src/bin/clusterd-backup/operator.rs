//! The user and host that run the command, and the restore lease taken in their name.

use cluster_backup::storage::holds;
use cluster_backup::storage::holds::{Lease, now_unix_ms};
use cluster_backup::{Error, Manifest, Repository, error_chain};
use nix::unistd::{Uid, User};

/// How long a lease protects a restore from pruning, in milliseconds.
const RESTORE_MS: i64 = 24 * 3600 * 1000;

/// The name of the current user.
pub fn user() -> String {
    let uid = Uid::effective();
    match User::from_uid(uid) {
        Ok(Some(user)) => user.name,
        Ok(None) | Err(_) => format!("uid {uid}"),
    }
}

/// The name of this host.
pub fn host() -> String {
    let system = rustix::system::uname();
    system.nodename().to_string_lossy().into_owned()
}

/// Takes a lease for a restore. If it cannot be written, as with read-only credentials, prints a
/// warning and returns `None`.
///
/// # Errors
/// Fails if the backup has just been pruned.
pub async fn lease_of_restore(
    repository: &Repository,
    backup: &Manifest,
) -> Result<Option<Lease>, Error> {
    let now = now_unix_ms();
    let lease = Lease {
        id: format!("restore-{now}-{:08x}", std::process::id()),
        backup: backup.id.clone(),
        what: "restore".to_owned(),
        by: format!("{} on {}", user(), host()),
        expires_unix_ms: now + RESTORE_MS,
    };
    match holds::take(repository, backup, &lease).await {
        Ok(()) => Ok(Some(lease)),
        Err(error @ Error::Refused(_)) => Err(error),
        Err(error) => {
            eprintln!(
                "Could not take a lease ({}): a concurrent prune could delete files that the \
                 restore needs.",
                error_chain(&error)
            );
            Ok(None)
        }
    }
}
