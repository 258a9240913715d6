//! Points a PgBouncer on this host at the primary, without a load balancer.
//!
//! PgBouncer's configuration includes a file with the primary's address, which is rewritten
//! whenever a new primary starts accepting clients.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use cluster_core::model::cluster::address::Address;
use cluster_core::model::cluster::lease::BootTime;
use cluster_host::atomic_file::{self, Options};
use tokio::sync::watch;
use tokio::time::sleep;

use crate::status::model::LocalStatus;

use super::console::{self, Console};
use super::has_open_primary;

/// The timeout of one console command.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(2);
/// The delay before a retry. A PgBouncer that starts in the meantime reads the file itself.
const RETRY_DELAY: Duration = Duration::from_millis(500);

#[derive(Debug, thiserror::Error)]
enum RouteError {
    #[error("invalid primary address {0}, expected host:port")]
    InvalidAddress(String),
    #[error("could not write {}: {cause}", file.display())]
    Write { file: PathBuf, cause: io::Error },
    #[error("could not reload PgBouncer at {address}: {cause}")]
    Reload {
        address: String,
        cause: console::Error,
    },
}

/// The local PgBouncer and its include file.
pub(super) struct LocalRouter {
    pub(super) console: Console,
    pub(super) file: PathBuf,
}

impl LocalRouter {
    /// Tracks the primary until shutdown.
    pub(super) async fn follow(
        self,
        mut local_status: watch::Receiver<Arc<LocalStatus>>,
        clock: fn() -> BootTime,
    ) {
        let mut current: Option<String> = None;
        let mut has_failed = false;
        loop {
            let latest = Arc::clone(&local_status.borrow_and_update());
            let primary = primary_address(&latest, clock())
                .filter(|address| current.as_ref() != Some(address));
            if let Some(primary) = primary {
                match self.point_to(&primary).await {
                    Ok(()) => {
                        tracing::info!(primary, "local PgBouncer now points to the primary");
                        (current, has_failed) = (Some(primary), false);
                    }
                    Err(error) => {
                        if !has_failed {
                            tracing::warn!(
                                error = error.to_string(),
                                "could not point the local PgBouncer to the primary; retrying"
                            );
                        }
                        has_failed = true;
                        sleep(RETRY_DELAY).await;
                    }
                }
                continue;
            }
            if local_status.changed().await.is_err() {
                return;
            }
        }
    }

    async fn point_to(&self, primary: &str) -> Result<(), RouteError> {
        let file = self.file.clone();
        let text = render_include_file(primary)
            .ok_or_else(|| RouteError::InvalidAddress(primary.to_owned()))?;
        let write = move || atomic_file::replace(&file, text.as_bytes(), Options::unsynced());
        let written = tokio::task::spawn_blocking(write).await;
        let written = written.unwrap_or_else(|error| Err(io::Error::other(error)));
        written.map_err(|cause| RouteError::Write {
            file: self.file.clone(),
            cause,
        })?;
        let reloaded = self.console.reload_and_reconnect(COMMAND_TIMEOUT).await;
        reloaded.map_err(|cause| RouteError::Reload {
            address: self.console.address.clone(),
            cause,
        })
    }
}

/// Returns the address of the primary if it accepts clients.
pub(super) fn primary_address(local_status: &LocalStatus, now: BootTime) -> Option<String> {
    let holder = &local_status.state.granted()?.holder;
    let member = local_status.state.members.get(holder)?;
    has_open_primary(local_status, now).then(|| member.addresses.postgres.clone())
}

/// Renders the include file: a fallback entry for all databases that PgBouncer's configuration does
/// not list.
fn render_include_file(primary: &str) -> Option<String> {
    let address: Address = primary.parse().ok()?;
    let (host, port) = (address.host(), address.port());
    Some(format!(
        "; Written by clusterd: where the primary is. Edits are lost.\n[databases]\n* = host={host} port={port}\n"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_has_host_and_port_in_pgbouncer_format() {
        let text = render_include_file("10.0.0.1:5432").expect("an address");
        assert!(
            text.ends_with("[databases]\n* = host=10.0.0.1 port=5432\n"),
            "{text}"
        );
        let text = render_include_file("[fd00::1]:6000").expect("an address");
        assert!(text.ends_with("* = host=fd00::1 port=6000\n"), "{text}");
        assert_eq!(render_include_file("nowhere"), None);
    }
}
