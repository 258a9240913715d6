//! The advisory check `replay-backlog`: whether this standby could be promoted within the RTO.

use std::time::Duration;

use cluster_core::PostgresStatus;
use cluster_core::base::finding::Code;
use cluster_core::features::replication::replay_backlog::{ReplayBacklog, ReplaySample};
use cluster_host::clock::millis;
use tokio::time::Instant;

use crate::reconcile::background::BackgroundTasks;
use crate::sys::timers::interval;

const SAMPLE_INTERVAL: Duration = Duration::from_secs(2);

impl BackgroundTasks {
    /// Uses the member loop's observations, and runs no query of its own.
    pub(crate) async fn watch_replay_backlog(self) {
        let mut tick = interval(SAMPLE_INTERVAL);
        let started = Instant::now();
        let mut backlog = ReplayBacklog::default();
        loop {
            tick.tick().await;
            let (is_candidate, rto_ms) = {
                let applied = self.state.borrow();
                let is_candidate = applied.state.never_promoted(&self.me).is_none();
                (is_candidate, applied.state.settings.recovery.rto_ms)
            };
            // Without SQL the positions are lower bounds, and `sql-access` fails.
            let applies = is_candidate && self.postgres.sql_refusal().is_none();
            let sample = match &*self.postgres_status.borrow() {
                PostgresStatus::Standby(standby) if applies && !standby.is_archive_only => {
                    standby.received.map(|received| ReplaySample {
                        at_ms: millis(started.elapsed()),
                        received,
                        replayed: standby.replayed,
                        is_held: standby.replay_is_held,
                    })
                }
                // An overloaded standby misses observations; that must not end its warning.
                PostgresStatus::Unknown { .. } | PostgresStatus::Unresponsive { .. } => continue,
                _ => None,
            };
            if sample.is_none() {
                backlog = ReplayBacklog::default();
            }
            let result = sample.and_then(|sample| backlog.observe(sample, rto_ms));
            self.findings.set_check(Code::ReplayBacklog, result);
        }
    }
}
