//! Tracks the last commit that a member of a standby cluster has replayed, for the report of a
//! handoff. Each pass reads only the end of the WAL that was replayed since the previous one.

use std::time::Duration;

use cluster_core::features::sites::state::SurvivingWal;
use cluster_core::{Lsn, PostgresStatus, WalEnd};
use cluster_host::error_chain;
use cluster_postgres::Error;

use crate::reconcile::background::BackgroundTasks;
use crate::sys::timers::interval;

/// The interval between two searches.
const SEARCH_INTERVAL: Duration = Duration::from_millis(500);

/// The result of a search, and `wal_segment_size` in bytes.
#[derive(Clone, Copy)]
struct Searched {
    wal: SurvivingWal,
    segment: u64,
}

impl BackgroundTasks {
    /// Runs until the runtime ends.
    pub(crate) async fn track_last_commit(self) {
        let mut tick = interval(SEARCH_INTERVAL);
        let mut known: Option<Searched> = None;
        let mut has_failed = false;
        loop {
            tick.tick().await;
            let end = self.replay_position();
            // After a stop or a change of timeline, the WAL may be that of another history.
            known = known.filter(|known| end.is_some_and(|end| end.includes(known.wal.end)));
            if let Some(end) = end.filter(|end| known.is_none_or(|known| known.wal.end != *end)) {
                let result = self.search_last_commit(known, end).await;
                if let Some(error) = result.as_ref().err().filter(|_| !has_failed) {
                    let error = error_chain(error);
                    tracing::warn!(error, "could not find the last replayed commit");
                }
                has_failed = result.is_err();
                known = result.ok().or(known);
            }
            self.findings.lock().health.sites.last_commit = known.map(|known| Box::new(known.wal));
        }
    }

    /// `None` unless the server is a running member of a standby cluster.
    fn replay_position(&self) -> Option<WalEnd> {
        let is_passive = self.state.borrow().state.settings.standby_cluster.is_some();
        match &*self.postgres_status.borrow() {
            PostgresStatus::Standby(standby) if is_passive => Some(WalEnd {
                timeline: standby.timeline,
                lsn: standby.replayed,
            }),
            _ => None,
        }
    }

    async fn search_last_commit(
        &self,
        known: Option<Searched>,
        end: WalEnd,
    ) -> Result<Searched, Error> {
        let (since, segment) = match known {
            Some(known) => (known.wal.end.lsn, known.segment),
            None => {
                let control = Box::pin(self.postgres.control().read()).await?;
                (Lsn::ZERO, control.wal_segment_bytes)
            }
        };
        let found = self.postgres.wal().last_commit(since, end, segment).await?;
        let earlier = known.and_then(|known| known.wal.last_commit_unix_ms);
        let wal = SurvivingWal {
            end,
            last_commit_unix_ms: found.max(earlier),
        };
        Ok(Searched { wal, segment })
    }
}
