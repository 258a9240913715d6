//! The lease on the one backup that this process reads, in the name of its user and host.

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher, Hash};
use std::time::Duration;

use cluster_backup::storage::renewal::Hold;
use cluster_backup::{Error, Repository};
use cluster_host::{error_chain, system, user};
use tokio::sync::Mutex;
use tokio::task::AbortHandle;

const RENEW_AFTER: Duration = Duration::from_secs(300);
const DAY_MS: i64 = 24 * 3600 * 1000;

static HELD: Mutex<Option<(Hold, AbortHandle)>> = Mutex::const_new(None);

/// Keeps a backup from being pruned until [`release`], and takes over the leases of a killed run of
/// the same `job`. Only warns if no lease can be written, as with read-only credentials.
///
/// # Errors
/// Fails if the backup has just been pruned.
pub async fn lease(
    repository: &Repository,
    backup: (u64, &str),
    what: &'static str,
    job: impl Hash,
) -> Result<(), Error> {
    release().await;
    let by = format!("{} on {}", user::describe_current(), system::host_name());
    let key = BuildHasherDefault::<DefaultHasher>::new().hash_one((&by, backup, job));
    let mut hold = Hold::new(repository, backup, format!("{what}-{key:016x}"), what, by);
    match hold.take().await {
        Ok(()) => {
            let renewed = hold.clone();
            let task = tokio::spawn(async move {
                tokio::time::sleep(RENEW_AFTER).await;
                renewed.renew().await
            });
            *HELD.lock().await = Some((hold, task.abort_handle()));
        }
        Err(error @ Error::Refused(_)) => return Err(error),
        Err(error) => eprintln!(
            "Could not take a lease ({}): a concurrent prune could delete the files being read.",
            error_chain(&error)
        ),
    }
    Ok(())
}

/// Keeps the backup for a day, even after [`release`].
pub async fn extend_by_a_day() {
    if let Some((hold, _)) = &*HELD.lock().await
        && let Err(error) = hold.clone().lasting(DAY_MS).extend().await
    {
        eprintln!("Could not extend the lease: {}.", error_chain(&error));
    }
}

pub async fn release() {
    if let Some((hold, renewal)) = HELD.lock().await.take() {
        renewal.abort();
        hold.release().await;
    }
}
