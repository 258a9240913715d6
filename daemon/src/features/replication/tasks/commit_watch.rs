//! On the primary, reports commits that bypass synchronous replication.
//!
//! These come from files, roles, functions and sessions that lower `synchronous_commit`, and from
//! cancelled waits for a standby. A failover can lose such a commit although the client saw it
//! succeed.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::time::Duration;

use cluster_core::PostgresStatus;
use cluster_core::base::lease::BootTime;
use cluster_postgres::CommitOverrides;
use cluster_postgres::logging::LogMonitor;
use tokio::sync::watch;

use crate::fencing::host_clock::now;
use crate::reconcile::background::BackgroundTasks;
use crate::sys::tasks;
use crate::sys::timers::interval;

const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// How long a detected session stays listed, since a check sees only the sessions running at that
/// time. Longer than the period of a job that runs every few minutes.
const SESSION_RETENTION: Duration = Duration::from_secs(600);
/// Maximum number of sessions remembered, by role and database.
const MAX_SESSIONS: usize = 20;
/// How often the log is read and, if necessary, rotated.
const LOG_POLL_INTERVAL: Duration = Duration::from_secs(2);

impl BackgroundTasks {
    pub(crate) fn start_commit_watch(&self) {
        let (sender, counted) = watch::channel(Some(0));
        self.spawn("follow log", move |it| it.follow_log(sender.clone()));
        self.spawn("watch commits", move |it| it.watch_commits(counted.clone()));
        self.spawn("protect subscriptions", Self::protect_subscriptions);
    }

    async fn watch_commits(self, counted: watch::Receiver<Option<u64>>) {
        let mut recent = RecentSessions::default();
        let mut tick = interval(CHECK_INTERVAL);
        loop {
            tick.tick().await;
            if !matches!(*self.postgres_status.borrow(), PostgresStatus::Primary(_)) {
                recent = RecentSessions::default();
                let reported = &mut self.findings.lock().health.replication;
                reported.commits_watched = false;
                reported.commit_overrides.clear();
                continue;
            }
            let count = *counted.borrow();
            let is_readable = self.postgres.sessions().warnings_are_readable().await;
            let overrides = self.commit_overrides().await;
            let reported = &mut self.findings.lock().health.replication;
            reported.cancelled_waits = count.unwrap_or(reported.cancelled_waits);
            reported.cancelled_waits_unknown = count.is_none() || !is_readable.unwrap_or(false);
            match overrides {
                Ok(found) => {
                    let overrides = recent.merge(found, now());
                    if overrides != reported.commit_overrides && !overrides.is_empty() {
                        tracing::warn!(
                            overrides = overrides.join("; "),
                            "synchronous_commit is overridden; these commits do not wait for a \
                         synchronous standby"
                        );
                    }
                    reported.commit_overrides = overrides;
                    reported.commits_watched = true;
                }
                Err(error) => {
                    tracing::debug!(%error, "could not check for synchronous_commit overrides")
                }
            }
        }
    }

    async fn commit_overrides(&self) -> Result<CommitOverrides, cluster_postgres::Error> {
        let mut found = self.postgres.sessions().commit_overrides().await?;
        found
            .persistent
            .extend(self.accepted_subscriptions().await?);
        Ok(found)
    }

    /// Publishes the number of cancelled waits, or `None` while the log cannot be read. A task of its
    /// own, so that rotation never waits for a query.
    async fn follow_log(self, counted: watch::Sender<Option<u64>>) {
        let mut monitor = LogMonitor::new(self.postgres.log());
        let mut tick = interval(LOG_POLL_INTERVAL);
        // What was logged before this daemon started has been counted by its predecessor.
        let mut count = false;
        loop {
            let before = monitor.cancelled_waits();
            let (outcome, polled) = tasks::blocking(move || (monitor.poll(count), monitor)).await;
            monitor = polled;
            self.findings
                .stale_plans
                .store(monitor.stale_plans(), Ordering::Relaxed);
            let cancelled = monitor.cancelled_waits() - before;
            if cancelled > 0 {
                tracing::warn!(
                    cancelled,
                    "waits for synchronous replication were cancelled; a failover may lose \
                     these commits"
                );
            }
            let previous = counted.send_replace(outcome.is_ok().then(|| monitor.cancelled_waits()));
            if let (Err(error), Some(_)) = (outcome, previous) {
                tracing::warn!(%error, "could not read or rotate PostgreSQL's log");
            }
            tick.tick().await;
            count = matches!(
                *self.postgres_status.borrow(),
                PostgresStatus::Primary(_)
                    | PostgresStatus::Unresponsive {
                        was_primary: true,
                        ..
                    }
            );
        }
    }
}

/// Sessions seen lowering `synchronous_commit`, and when each was last seen.
#[derive(Default)]
struct RecentSessions(BTreeMap<String, BootTime>);

impl RecentSessions {
    /// Merges `found` with the recently seen sessions and returns the sorted list.
    fn merge(&mut self, found: CommitOverrides, now: BootTime) -> Vec<String> {
        self.0
            .retain(|_, seen| now.since(*seen) < SESSION_RETENTION);
        for line in found.transient {
            if self.0.len() < MAX_SESSIONS || self.0.contains_key(&line) {
                self.0.insert(line, now);
            }
        }
        let mut all = found.persistent;
        all.extend(self.0.keys().cloned());
        all.sort();
        all
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn session_overrides_linger_and_persistent_ones_end_on_removal() {
        let at = |seconds: u64| BootTime(Duration::from_secs(1000 + seconds));
        let found = |lasting: &[&str], momentary: &[&str]| CommitOverrides {
            persistent: lasting.iter().map(|item| (*item).to_owned()).collect(),
            transient: momentary.iter().map(|item| (*item).to_owned()).collect(),
        };
        let mut recent = RecentSessions::default();
        let both = recent.merge(found(&["role b: x"], &["a session: x"]), at(0));
        assert_eq!(both, ["a session: x", "role b: x"]);
        assert_eq!(recent.merge(found(&[], &[]), at(599)), ["a session: x"]);
        assert!(recent.merge(found(&[], &[]), at(600)).is_empty());
        let many: Vec<String> = (0..MAX_SESSIONS + 5)
            .map(|item| format!("{item:03}"))
            .collect();
        let many: Vec<&str> = many.iter().map(String::as_str).collect();
        assert_eq!(recent.merge(found(&[], &many), at(700)).len(), MAX_SESSIONS);
    }
}
