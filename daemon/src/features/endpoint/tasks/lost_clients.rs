//! Ends the sessions of lost clients, so that they hold no locks.
//!
//! The kernel sends no keepalives while a reply is unacknowledged, and retransmits for 15 minutes.
//! `tcp_user_timeout` would shorten that, but also ends the session of a client that reads slowly.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use cluster_pooler::console::Console;
use cluster_pooler::services::DIRECTORY;

use super::EndpointTasks;
use super::addresses::held;
use super::connections::{self, Connection};
use crate::sys::limits;

const INTERVAL: Duration = Duration::from_secs(5);

impl EndpointTasks {
    pub(super) async fn end_lost_sessions(self: Arc<Self>) {
        let (mut suspects, mut has_failed) = (BTreeSet::new(), false);
        while self.status.has_changed().is_ok() {
            tokio::time::sleep(INTERVAL).await;
            let result = Box::pin(self.end_suspects(&mut suspects)).await;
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
    async fn end_suspects(&self, suspects: &mut BTreeSet<Connection>) -> anyhow::Result<()> {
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
        let all = connections::list().await?.into_iter();
        suspects.extend(all.filter(|it| it.is_unanswered || moved.contains(&it.server.ip())));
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
