//! Probes that use the daemon's open sessions: a local commit on the primary, and the check
//! `sql-access`.

use std::time::Duration;

use cluster_core::PostgresStatus;
use cluster_core::base::check::CheckResult;
use cluster_core::base::finding::Code;
use cluster_host::clock::millis;
use cluster_postgres::Error;

use crate::reconcile::background::probes::ProbeHistory;
use crate::reconcile::background::{BackgroundTasks, PROBE_INTERVAL, PROBE_STUCK_AFTER};
use crate::sys::timers::interval;

/// How long a commit is waited for after the previous one timed out.
const SLOW_COMMIT_LIMIT: Duration = Duration::from_secs(60);

const ON_PRIMARY: &str =
    "remove the cause in PostgreSQL; the primary keeps running because a failover would not help";
const ON_STANDBY: &str = "remove the cause in PostgreSQL; if hot standby has not opened, end the \
                          primary's oldest write transaction. This member can still be promoted";

impl BackgroundTasks {
    pub(crate) async fn probe_sql(self) {
        self.findings.require_check(Code::SqlAccess, PROBE_INTERVAL);
        let mut tick = interval(PROBE_INTERVAL);
        let mut was_refused = false;
        loop {
            tick.tick().await;
            let seen = self.postgres_status.borrow().clone();
            let (refusal, remedy) = match seen {
                PostgresStatus::Primary(_) => (self.probe_commit().await, ON_PRIMARY),
                PostgresStatus::Standby(_) => {
                    self.reset_commit_probe();
                    (self.postgres.sql_refusal(), ON_STANDBY)
                }
                // A server that commits is only slow, however late it answers the member loop.
                PostgresStatus::Unresponsive {
                    was_primary: true, ..
                } if self.postgres.is_late() => {
                    self.probe_commit().await;
                    continue;
                }
                // Let the last successful commit age, so that the probe limit eventually triggers.
                PostgresStatus::Unresponsive {
                    was_primary: true, ..
                } => continue,
                _ => {
                    self.reset_commit_probe();
                    self.findings.forget_check(Code::SqlAccess);
                    was_refused = false;
                    continue;
                }
            };
            match &refusal {
                None => self
                    .findings
                    .set_check(Code::SqlAccess, Some(CheckResult::Passed)),
                Some(cause) if was_refused => {
                    let message = format!("clusterd cannot run SQL: {cause}");
                    self.findings
                        .set_check(Code::SqlAccess, Some(CheckResult::failed(message, remedy)));
                }
                // A single terminated session is not a problem.
                Some(_) => {}
            }
            was_refused = refusal.is_some();
        }
    }

    /// Tries a local commit. A refusal is returned instead of counting towards a failover.
    async fn probe_commit(&self) -> Option<String> {
        let refusal = self.postgres.sql_refusal();
        // The commit's WAL would put the old primary ahead of the target of a switchover.
        if refusal.is_some() || self.is_primary_moving() {
            self.reset_commit_probe();
            return refusal;
        }
        let is_stuck = {
            let commit = &mut self.findings.lock().probes.commit;
            commit.begin();
            commit
                .probe()
                .is_some_and(|probe| probe.last_ok_age_ms > millis(PROBE_STUCK_AFTER))
        };
        // A second session shows whether only the first one hangs. Further ones would use up the
        // connection slots.
        let limit = if is_stuck {
            SLOW_COMMIT_LIMIT
        } else {
            PROBE_STUCK_AFTER
        };
        match self.postgres.sessions().probe_commit(limit).await {
            Err(Error::SqlTimedOut { .. }) => None,
            Err(error) if error.is_refusal() => {
                self.reset_commit_probe();
                Some(error.server_message())
            }
            outcome => {
                let outcome = outcome.map_err(|error| error.server_message());
                self.findings
                    .lock()
                    .probes
                    .commit
                    .record("local commit", outcome);
                None
            }
        }
    }

    /// Notes when a server that is late is computing, for example in the deadlock checks of a long
    /// lock queue.
    pub(crate) async fn watch_late_server(self) {
        let (mut tick, mut earlier) = (interval(PROBE_INTERVAL), None);
        loop {
            tick.tick().await;
            let commit = self.findings.lock().probes.commit.probe();
            let is_unresponsive = matches!(
                *self.postgres_status.borrow(),
                PostgresStatus::Unresponsive { .. }
            );
            let is_late = is_unresponsive
                || commit.is_some_and(|it| it.last_ok_age_ms > millis(PROBE_STUCK_AFTER));
            // Load explains a delay, but not an error. Clients that reconnect keep a broken server busy.
            let is_broken = is_unresponsive && !self.postgres.is_late();
            let activity = match is_late && !is_broken {
                true => self.postgres.postmaster().activity().await,
                false => None,
            };
            let mut samples = activity.iter().zip(&earlier);
            let has_computed = samples.any(|(now, earlier)| now.has_computed(earlier));
            self.findings.lock().probes.note_load(is_late, has_computed);
            earlier = activity;
        }
    }

    fn reset_commit_probe(&self) {
        self.findings.lock().probes.commit = ProbeHistory::default();
    }

    pub(super) fn can_run_sql(&self) -> bool {
        let is_up = matches!(
            *self.postgres_status.borrow(),
            PostgresStatus::Primary(_) | PostgresStatus::Standby(_)
        );
        is_up && self.postgres.sql_refusal().is_none()
    }

    /// Keeps the daemon's session in a suitable database, and finishes work that had to wait for SQL.
    pub(crate) async fn maintain_session(self) {
        let mut tick = interval(PROBE_INTERVAL);
        loop {
            tick.tick().await;
            if !self.can_run_sql() {
                continue;
            }
            if let Err(error) = self.postgres.review_databases().await {
                tracing::debug!(
                    error = error.server_message(),
                    "could not review the databases"
                );
            }
            if let Err(error) = self.postgres.verify_reload().await {
                tracing::debug!(
                    error = error.server_message(),
                    "could not verify the configuration"
                );
            }
        }
    }
}
