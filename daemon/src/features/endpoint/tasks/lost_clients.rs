//! Ends the sessions of lost clients, so that they hold no locks.
//!
//! The kernel sends no keepalives while a reply is unacknowledged, and retransmits for 15 minutes.
//! `tcp_user_timeout` would shorten that, but also ends the session of a client that reads slowly.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use cluster_pooler::console::Console;
use cluster_pooler::services::DIRECTORY;
use tokio::time::Instant;

use super::EndpointTasks;
use super::addresses::held;
use super::connections::{self, Connection, QUIET_PERIOD};
use crate::sys::limits;

const INTERVAL: Duration = Duration::from_secs(5);

/// What the last check found.
#[derive(Default)]
struct Findings {
    suspects: BTreeSet<Connection>,
    /// Set if no connection was in doubt: the time, and the VIPs that were on other hosts.
    quiet: Option<(Instant, Vec<IpAddr>)>,
}

impl EndpointTasks {
    pub(super) async fn end_lost_sessions(self: Arc<Self>) {
        let (mut last, mut has_failed) = (Findings::default(), false);
        while self.status.has_changed().is_ok() {
            tokio::time::sleep(INTERVAL).await;
            let result = Box::pin(self.end_suspects(&mut last)).await;
            if let (Err(error), false) = (&result, has_failed) {
                tracing::warn!(
                    error = format!("{error:#}"),
                    "could not end the sessions of lost clients"
                );
            }
            has_failed = result.is_err();
        }
    }

    /// Ends the connections that are suspect for the second time in a row.
    async fn end_suspects(&self, last: &mut Findings) -> anyhow::Result<()> {
        let Findings { suspects, quiet } = last;
        let (before, endpoint) = (std::mem::take(suspects), self.setting());
        let mut moved = Vec::new();
        if let Some(endpoint) = &endpoint {
            let held = held(endpoint)?;
            moved.extend(
                endpoint
                    .vips()
                    .filter(|(kind, _)| !held.contains(kind))
                    .map(|(_, vip)| vip),
            );
        }
        quiet.take_if(|(at, known)| at.elapsed() >= QUIET_PERIOD || *known != moved);
        if quiet.is_some() {
            return Ok(());
        }
        let (began, all) = (Instant::now(), connections::list().await?);
        for (connection, attempts) in &all {
            if attempts.is_unanswered() || moved.contains(&connection.server.ip()) {
                suspects.insert(*connection);
            }
        }
        if suspects.is_empty() && !all.iter().any(|(_, attempts)| attempts.has_begun()) {
            *quiet = Some((began, moved));
        }
        let lost_at = |port| {
            let lost = suspects
                .intersection(&before)
                .filter(|it| it.server.port() == port);
            Some(Vec::from_iter(lost.map(|it| it.client))).filter(|it| !it.is_empty())
        };
        if let Some(port) = endpoint.filter(|it| it.has_pooler).map(|it| it.port)
            && let Some(clients) = lost_at(port)
        {
            // A pooler that does not respond fails its own check.
            let console = Console::over_socket(Path::new(DIRECTORY), port);
            let killed = console
                .run(limits::LOCAL, async |session| {
                    session.kill_clients(&clients).await
                })
                .await;
            if let Ok(count @ 1..) = killed {
                tracing::info!(count, "disconnected lost clients from PgBouncer");
            }
        }
        if let Some(clients) = lost_at(self.postgres.options().port) {
            let pids = self
                .postgres
                .sessions()
                .terminate_lost(&clients, &[])
                .await?;
            if !pids.is_empty() {
                tracing::info!(?pids, "terminated the sessions of lost clients");
            }
        }
        Ok(())
    }
}
