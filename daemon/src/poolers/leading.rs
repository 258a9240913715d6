//! A PgBouncer on this host that leads to the primary without a load balancer: its configuration includes a file that says
//! where the primary is, and that is written anew whenever another one lets clients in.

use std::fs;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use cluster_core::model::address::Address;
use cluster_core::model::lease::Moment;
use tokio::sync::watch;
use tokio::time::sleep;

use crate::board::Board;

use super::console::{Console, Error};
use super::has_open_primary;

/// One command to the console of this host.
const LIMIT: Duration = Duration::from_secs(2);
/// After a failure. One that is started meanwhile reads the file itself.
const AGAIN: Duration = Duration::from_millis(500);

/// The PgBouncer and its file.
pub(super) struct Leading {
    pub(super) console: Console,
    pub(super) file: PathBuf,
}

impl Leading {
    /// Until the daemon ends.
    pub(super) async fn follow(
        self,
        mut board: watch::Receiver<Arc<Board>>,
        clock: fn() -> Moment,
    ) {
        let mut told: Option<String> = None;
        let mut has_failed = false;
        loop {
            let now = Arc::clone(&board.borrow_and_update());
            let primary = primary_address(&now, clock()).filter(|it| told.as_ref() != Some(it));
            if let Some(primary) = primary {
                match self.lead_to(&primary).await {
                    Ok(()) => {
                        tracing::info!(primary, "PgBouncer of this host leads to the primary");
                        (told, has_failed) = (Some(primary), false);
                    }
                    Err(why) => {
                        if !has_failed {
                            tracing::warn!(
                                why,
                                "PgBouncer of this host does not lead to the primary yet"
                            );
                        }
                        has_failed = true;
                        sleep(AGAIN).await;
                    }
                }
                continue;
            }
            if board.changed().await.is_err() {
                return;
            }
        }
    }

    async fn lead_to(&self, primary: &str) -> Result<(), String> {
        let file = self.file.clone();
        let text = databases(primary).ok_or_else(|| format!("{primary} is not host:port"))?;
        let written = tokio::task::spawn_blocking(move || replace(&file, &text)).await;
        let written = written.unwrap_or_else(|error| Err(io::Error::other(error)));
        written.map_err(|error| format!("{}: {error}", self.file.display()))?;
        let told: Result<(), Error> = self.console.lead_anew(LIMIT).await;
        told.map_err(|error| format!("{}: {error}", self.console.address))
    }
}

/// Where clients are let in to write.
pub(super) fn primary_address(board: &Board, now: Moment) -> Option<String> {
    let holder = &board.state.granted()?.holder;
    let member = board.state.members.get(holder)?;
    has_open_primary(board, now).then(|| member.addresses.postgres.clone())
}

/// Every database that its configuration does not name itself.
fn databases(primary: &str) -> Option<String> {
    let address: Address = primary.parse().ok()?;
    let (host, port) = (address.host(), address.port());
    Some(format!(
        "; Written by clusterd: where the primary is. Edits are lost.\n[databases]\n* = host={host} port={port}\n"
    ))
}

/// Whole or not at all; readable for whoever PgBouncer runs as.
fn replace(file: &PathBuf, text: &str) -> io::Result<()> {
    let temporary = file.with_extension("new");
    fs::write(&temporary, text)?;
    fs::rename(&temporary, file)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_file_names_host_and_port_as_pgbouncer_reads_them() {
        let text = databases("10.0.0.1:5432").expect("an address");
        assert!(
            text.ends_with("[databases]\n* = host=10.0.0.1 port=5432\n"),
            "{text}"
        );
        let text = databases("[fd00::1]:6000").expect("an address");
        assert!(text.ends_with("* = host=fd00::1 port=6000\n"), "{text}");
        assert_eq!(databases("nowhere"), None);
    }
}
