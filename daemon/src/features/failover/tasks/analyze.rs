//! Analyzes a new primary's tables in the background, so that autovacuum knows their dead rows.

use std::time::Duration;

use cluster_core::base::check::CheckResult;
use cluster_core::base::finding::Code;
use cluster_core::{Epoch, LedgerEntry, PostgresStatus, RequestKind};
use cluster_postgres::{AnalyzePass, InheritedCounts, analyze_tables, stop_analyze};
use tokio::time::sleep;

use crate::reconcile::background::BackgroundTasks;

/// The wait after an interrupted or incomplete pass. The next one covers only the remaining tables.
const RETRY_INTERVAL: Duration = Duration::from_secs(15);
/// The interval for checking whether autovacuum was turned on.
const AUTOVACUUM_INTERVAL: Duration = Duration::from_secs(600);
/// A table is often locked for a moment, so only this many incomplete passes are reported.
const REPORT_AFTER_PASSES: u32 = 3;

impl BackgroundTasks {
    /// In each epoch of this member, starts `delay` after clients are admitted. Runs until the
    /// runtime ends.
    pub async fn analyze_after_promotion(self, delay: Duration) {
        loop {
            self.wait_until(|| self.may_analyze()).await;
            let epoch = self.held_epoch();
            tokio::select! {
                () = Box::pin(self.analyze_until_complete(delay)) => {}
                () = self.wait_until(|| self.held_epoch() != epoch) => {}
            }
            self.findings.set_check(Code::TableStatistics, None);
            self.wait_until(|| self.held_epoch() != epoch).await;
        }
    }

    async fn analyze_until_complete(&self, delay: Duration) {
        let (mut wait, mut incomplete) = (delay, 0_u32);
        loop {
            sleep(wait).await;
            self.wait_until(|| self.may_analyze()).await;
            let counts = inherited_counts(&self.state.borrow().state.ledger.entries);
            let result = tokio::select! {
                biased;
                () = self.wait_until(|| !self.may_analyze()) => None,
                result = Box::pin(analyze_tables(self.postgres.sessions(), counts)) => Some(result),
            };
            let problem = match result {
                None => {
                    self.interrupt_analyze().await;
                    wait = RETRY_INTERVAL;
                    continue;
                }
                Some(Ok(None)) => {
                    self.findings.set_check(Code::TableStatistics, None);
                    wait = AUTOVACUUM_INTERVAL;
                    continue;
                }
                Some(Ok(Some(pass))) => match summarize(pass) {
                    Some(problem) => problem,
                    None => return,
                },
                Some(Err(error)) => format!("could not analyze tables: {}", error.short_message()),
            };
            wait = RETRY_INTERVAL;
            incomplete = incomplete.saturating_add(1);
            tracing::debug!(problem, "ANALYZE after the promotion is incomplete");
            if incomplete >= REPORT_AFTER_PASSES {
                let remedy = "remove the cause or run ANALYZE yourself, because autovacuum may \
                              overlook these tables; clusterd keeps retrying";
                self.findings.set_check(
                    Code::TableStatistics,
                    Some(CheckResult::failed(problem, remedy)),
                );
            }
        }
    }

    async fn interrupt_analyze(&self) {
        let is_up = matches!(*self.postgres_status.borrow(), PostgresStatus::Primary(_));
        if is_up && let Err(error) = stop_analyze(self.postgres.sessions()).await {
            tracing::debug!(%error, "could not terminate the ANALYZE session");
        }
    }

    /// Whether this primary admits clients, and is neither paused nor about to stop.
    fn may_analyze(&self) -> bool {
        let is_open = matches!(
            &*self.postgres_status.borrow(),
            PostgresStatus::Primary(primary) if primary.is_open
        );
        if !is_open || self.serving_epoch().is_none() || self.is_primary_moving() {
            return false;
        }
        let applied = self.state.borrow();
        let state = &applied.state;
        let is_restarting = state
            .next_request_of(&self.me)
            .is_some_and(|request| matches!(request.kind, RequestKind::Restart { .. }));
        !is_restarting && state.pause.is_none() && state.site.open_demotion().is_none()
    }

    fn held_epoch(&self) -> Option<Epoch> {
        let applied = self.state.borrow();
        let granted = applied.state.granted()?;
        (granted.holder == self.me).then_some(granted.epoch)
    }

    /// Waits for a condition on the cluster state and the server's status.
    async fn wait_until(&self, is_met: impl Fn() -> bool) {
        let (mut state, mut status) = (self.state.clone(), self.postgres_status.clone());
        while !is_met() {
            let changed = tokio::select! {
                changed = state.changed() => changed,
                changed = status.changed() => changed,
            };
            if changed.is_err() {
                // The daemon is shutting down.
                std::future::pending::<()>().await;
            }
        }
    }
}

/// Logs the work of a pass, and describes what it left undone.
fn summarize(pass: AnalyzePass) -> Option<String> {
    if pass.analyzed > 0 {
        tracing::info!(tables = pass.analyzed, "analyzed tables for autovacuum");
    }
    if !pass.skipped.is_empty() {
        tracing::warn!(
            databases = pass.skipped.join(", "),
            "cannot analyze databases whose names are not valid UTF-8; run ANALYZE in them yourself"
        );
    }
    let error = pass.first_error?;
    Some(format!(
        "ANALYZE after the promotion failed for {} of the tables or databases; first: {error}",
        pass.failed
    ))
}

/// A restart of the primary begins an epoch too, but no other server has written in between.
fn inherited_counts(ledger: &[LedgerEntry]) -> InheritedCounts {
    match ledger {
        [.., previous, current]
            if previous.member == current.member && previous.incarnation == current.incarnation =>
        {
            InheritedCounts::Valid
        }
        _ => InheritedCounts::Stale,
    }
}
