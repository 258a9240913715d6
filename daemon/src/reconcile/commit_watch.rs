//! A chore of the primary: who does not wait for the confirmation that the mode promises. Files, roles,
//! functions and sessions that lower `synchronous_commit` [A9], and waits that were cancelled: their
//! commits may be lost by a failover although the client went on [A6]. It changes nothing; it tells.

use std::collections::BTreeMap;
use std::time::Duration;

use cluster_core::model::PostgresStatus;
use cluster_core::model::lease::Moment;
use tokio::sync::watch;

use crate::coalesced::interval;
use crate::lease::now;
use crate::postgres::CommitOverrides;
use crate::postgres::logging::LogMonitor;

use super::probes::Chores;

/// How often.
const EVERY: Duration = Duration::from_secs(5);
/// How long a session that was caught stands in the list: a look sees only what runs at that moment.
/// Judgement: longer than a job that is started every few minutes.
const REMEMBERED: Duration = Duration::from_secs(600);
/// Most sessions remembered, by role and database.
const MOST: usize = 20;
/// How often the log is read and, if necessary, rotated.
const LOG_EVERY: Duration = Duration::from_secs(2);

/// What was found.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CommitFindings {
    /// Looked for on a primary.
    pub is_known: bool,
    /// `role app in shop: synchronous_commit=off`, one a line.
    pub overrides: Vec<String>,
    /// Cancelled waits since this daemon started.
    pub cancelled: u64,
    /// The log does not show every cancelled wait, so `cancelled` is only a lower bound.
    pub is_count_unknown: bool,
}

impl Chores {
    pub(super) async fn watch_commits(self) {
        let (sender, counted) = watch::channel(Some(0));
        tokio::spawn(self.clone().follow_log(sender));
        let mut caught = Caught::default();
        let mut tick = interval(EVERY);
        loop {
            tick.tick().await;
            if !matches!(*self.seen.borrow(), PostgresStatus::Primary(_)) {
                caught = Caught::default();
                self.findings.set_commits(CommitFindings {
                    is_known: false,
                    overrides: Vec::new(),
                    ..self.findings.commits()
                });
                continue;
            }
            let mut found = self.findings.commits();
            let count = *counted.borrow();
            found.cancelled = count.unwrap_or(found.cancelled);
            let is_readable = self.postgres.warnings_are_readable().await;
            found.is_count_unknown = count.is_none() || !is_readable.unwrap_or(false);
            match self.postgres.commit_overrides().await {
                Ok(found_now) => {
                    let overrides = caught.with(found_now, now());
                    if overrides != found.overrides && !overrides.is_empty() {
                        tracing::warn!(?overrides, "commits that wait for nobody's confirmation");
                    }
                    found.overrides = overrides;
                    found.is_known = true;
                }
                Err(error) => tracing::debug!(%error, "overrides could not be looked for"),
            }
            self.findings.set_commits(found);
        }
    }

    /// Publishes the number of cancelled waits, or `None` while the log cannot be read. A task of its
    /// own, so that rotation never waits for a query.
    async fn follow_log(self, counted: watch::Sender<Option<u64>>) {
        let mut monitor = LogMonitor::new(&self.postgres);
        let mut tick = interval(LOG_EVERY);
        // What was logged before this daemon started has been counted by its predecessor.
        let mut count = false;
        loop {
            let before = monitor.cancelled_waits();
            let polling = tokio::task::spawn_blocking(move || (monitor.poll(count), monitor));
            let Ok((outcome, polled)) = polling.await else {
                return;
            };
            monitor = polled;
            let cancelled = monitor.cancelled_waits() - before;
            if cancelled > 0 {
                tracing::warn!(
                    cancelled,
                    "waits for a standby's confirmation were cancelled: these commits may be lost by a failover"
                );
            }
            let previous = counted.send_replace(outcome.is_ok().then(|| monitor.cancelled_waits()));
            if let (Err(error), Some(_)) = (outcome, previous) {
                tracing::warn!(%error, "could not read or rotate PostgreSQL's log");
            }
            tick.tick().await;
            count = matches!(
                *self.seen.borrow(),
                PostgresStatus::Primary(_)
                    | PostgresStatus::Unresponsive {
                        was_primary: true,
                        ..
                    }
            );
        }
    }
}

/// Sessions seen lowering it, and when last.
#[derive(Default)]
struct Caught(BTreeMap<String, Moment>);

impl Caught {
    /// Everything to tell of, sorted, with the sessions of the last while.
    fn with(&mut self, found: CommitOverrides, now: Moment) -> Vec<String> {
        self.0.retain(|_, seen| now.since(*seen) < REMEMBERED);
        for line in found.momentary {
            if self.0.len() < MOST || self.0.contains_key(&line) {
                self.0.insert(line, now);
            }
        }
        let mut all = found.lasting;
        all.extend(self.0.keys().cloned());
        all.sort();
        all
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_session_that_was_caught_is_told_of_for_a_while_and_what_lasts_as_long_as_it_lasts() {
        let at = |seconds: u64| Moment(Duration::from_secs(1000 + seconds));
        let found = |lasting: &[&str], momentary: &[&str]| CommitOverrides {
            lasting: lasting.iter().map(|it| (*it).to_owned()).collect(),
            momentary: momentary.iter().map(|it| (*it).to_owned()).collect(),
        };
        let mut caught = Caught::default();
        let both = caught.with(found(&["role b: x"], &["a session: x"]), at(0));
        assert_eq!(both, ["a session: x", "role b: x"]);
        assert_eq!(caught.with(found(&[], &[]), at(599)), ["a session: x"]);
        assert!(caught.with(found(&[], &[]), at(600)).is_empty());
        let many: Vec<String> = (0..MOST + 5).map(|it| format!("{it:03}")).collect();
        let many: Vec<&str> = many.iter().map(String::as_str).collect();
        assert_eq!(caught.with(found(&[], &many), at(700)).len(), MOST);
    }
}
