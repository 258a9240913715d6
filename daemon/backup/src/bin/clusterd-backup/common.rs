//! Helpers shared by subcommands: the current user and host, restore leases, and duration parsing.

use std::process::Command;
use std::time::Duration;

use cluster_backup::storage::holds;
use cluster_backup::storage::holds::{Lease, now_unix_ms};
use cluster_backup::wal::archive;
use cluster_backup::{Error, Manifest, Repository};
use jiff::{Span, SpanRelativeTo};

/// How long a lease protects a restore from pruning, in milliseconds.
const RESTORE_MS: i64 = 24 * 3600 * 1000;

/// The name of the current user.
pub fn user() -> String {
    let output = Command::new("id").arg("-un").output();
    let name = output.map(|output| String::from_utf8_lossy(&output.stdout).trim().to_owned());
    match name {
        Ok(name) if !name.is_empty() => name,
        _ => format!("uid {}", rustix::process::getuid().as_raw()),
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
                archive::error_chain(&error)
            );
            Ok(None)
        }
    }
}

/// Parses a duration such as "90s", "30m" or "7d".
pub fn duration(text: &str) -> Result<Duration, String> {
    let invalid =
        || format!("invalid duration `{text}` (expected a value such as 90s, 30m, 6h or 7d)");
    let span: Span = text.parse().map_err(|_| invalid())?;
    let days = SpanRelativeTo::days_are_24_hours();
    let exact = span.to_duration(days).map_err(|_| invalid())?;
    Duration::try_from(exact).map_err(|_| invalid())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_is_read_as_people_write_it() {
        assert_eq!(duration("90s"), Ok(Duration::from_secs(90)));
        assert_eq!(duration("7d"), Ok(Duration::from_secs(7 * 86400)));
        assert!(duration("soon").is_err() && duration("-1h").is_err() && duration("5").is_err());
    }
}
