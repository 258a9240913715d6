//! Takes a restore lease in the name of the user and host that run the command.

use cluster_backup::storage::holds;
use cluster_backup::storage::holds::Lease;
use cluster_backup::{Error, Manifest, Repository};
use cluster_host::clock::now_signed_ms;
use cluster_host::{error_chain, system, user};

/// How long a lease protects a restore from pruning, in milliseconds.
const RESTORE_MS: i64 = 24 * 3600 * 1000;

/// Takes a lease for a restore. If it cannot be written, as with read-only credentials, prints a
/// warning and returns `None`.
///
/// # Errors
/// Fails if the backup has just been pruned.
pub async fn lease_of_restore(
    repository: &Repository,
    backup: &Manifest,
) -> Result<Option<Lease>, Error> {
    let now = now_signed_ms();
    let lease = Lease {
        id: format!("restore-{now}-{:08x}", std::process::id()),
        backup: backup.id.clone(),
        what: "restore".to_owned(),
        by: format!("{} on {}", user::describe_current(), system::host_name()),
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
