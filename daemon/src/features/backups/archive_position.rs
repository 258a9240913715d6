//! Reports how far the primary has archived, and remembers that on the standbys.

use std::time::Duration;

use cluster_core::features::backups::coverage::ArchiveCoverage;
use cluster_core::{Epoch, Lsn, PostgresStatus};
use cluster_host::error_chain;
use cluster_postgres::Error;

use crate::reconcile::background::BackgroundTasks;
use crate::sys::timers::{interval, sleep};

/// A segment is late once it has been waiting for a whole interval.
const REPORT_INTERVAL: Duration = Duration::from_secs(5);
const FOLLOW_INTERVAL: Duration = Duration::from_secs(1);

impl BackgroundTasks {
    /// The last position stays in the report, because a successor needs it.
    pub(crate) async fn report_archive_position(mut self) {
        if self.postgres.options().archive_command.is_none() {
            return;
        }
        let (mut reported, mut earlier) = (None, String::new());
        loop {
            let epoch = self.promoted_epoch();
            if epoch.map(|it| it.0) != reported {
                earlier.clear();
            }
            if let Some((epoch, fork, oldest)) = epoch
                && let Ok(archiver) = self.postgres.sessions().archiver().await
            {
                // A new primary's backlog is its predecessor's, so it may be old.
                let previous = if earlier.is_empty() {
                    &archiver.current
                } else {
                    &earlier
                };
                let since = self.postgres.archives_since(fork).unwrap_or(oldest);
                let position = archiver.position(epoch, since, previous);
                self.findings.lock().health.backups.archive_position = position;
                (reported, earlier) = (Some(epoch), archiver.current);
            }
            // A former primary waits for the first position before it rejoins.
            let pause = sleep(REPORT_INTERVAL);
            tokio::pin!(pause);
            while self.promoted_epoch().map(|it| it.0) == epoch.map(|it| it.0) {
                tokio::select! {
                    () = &mut pause => break,
                    Ok(()) = self.postgres_status.changed() => {}
                    Ok(()) = self.state.changed() => {}
                }
            }
        }
    }

    /// PostgreSQL completes its last segment before the shutdown checkpoint, and its archiver exits
    /// last. A segment that is still marked as ready has therefore failed.
    pub(crate) async fn report_final_archiving(self) {
        let mut tick = interval(FOLLOW_INTERVAL);
        loop {
            tick.tick().await;
            let state = self.state.borrow().state.clone();
            let mut result = None;
            if let Some(ended) = state.stopped_epoch().filter(|it| it.holder == self.me) {
                match self.postgres.has_ready_segments().await {
                    Ok(has_ready) => result = Some((ended.epoch, !has_ready)),
                    Err(error) => tracing::debug!(%error, "could not list the unarchived WAL"),
                }
            }
            self.findings.lock().health.backups.final_archiving = result;
        }
    }

    /// The epoch in which this member is the primary, the start of its timeline, and its oldest WAL.
    fn promoted_epoch(&self) -> Option<(Epoch, Lsn, Lsn)> {
        let PostgresStatus::Primary(primary) = &*self.postgres_status.borrow() else {
            return None;
        };
        let applied = self.state.borrow();
        let epoch = applied
            .state
            .followable()
            .filter(|it| it.holder == self.me)?;
        Some((
            epoch.epoch,
            primary.fork.unwrap_or(Lsn::ZERO),
            primary.oldest_wal?,
        ))
    }

    pub(crate) async fn follow_archive_backlog(self) {
        if self.postgres.options().archive_command.is_none() {
            return;
        }
        let mut tick = interval(FOLLOW_INTERVAL);
        let (mut known, mut failure) = (self.postgres.known_backlog(), String::new());
        loop {
            tick.tick().await;
            let Some(coverage) = self.coverage() else {
                continue;
            };
            match self.update_backlog(known, coverage).await {
                Ok(start) => known = start,
                Err(error) => {
                    let why = error_chain(&error);
                    if failure != why {
                        tracing::warn!(why, "could not keep track of unarchived WAL");
                    }
                    failure = why;
                }
            }
        }
    }

    /// While this member's server is running and the primary has reported its position.
    fn coverage(&self) -> Option<ArchiveCoverage> {
        let is_running = matches!(
            *self.postgres_status.borrow(),
            PostgresStatus::Primary(_) | PostgresStatus::Standby(_)
        );
        let epoch = self.state.borrow().state.followable()?.clone();
        let coverage =
            ArchiveCoverage::of(&epoch, &self.merged.borrow().get(&epoch.holder)?.report);
        coverage.filter(|it| is_running && it.position.is_some())
    }

    /// Returns the start of the backlog, after saving the part of the `known` one that the primary lacks.
    async fn update_backlog(
        &self,
        known: Option<Lsn>,
        coverage: ArchiveCoverage,
    ) -> Result<Option<Lsn>, Error> {
        if known.is_some_and(|start| start < coverage.since) {
            let ledger = self.state.borrow().state.ledger.clone();
            self.postgres
                .keep_stranded_wal(known, coverage, ledger)
                .await?;
        }
        // A primary has its status files.
        let start = coverage
            .backlog()
            .filter(|_| self.durable.get().promoted == Epoch::NONE);
        if start != known {
            self.postgres.set_known_backlog(start).await?;
        }
        Ok(start)
    }
}
