//! Periodically checks that the WAL archive has no gap from the oldest backup to the present.
//!
//! One member, the one that also runs verifications, does this and includes the result in its
//! report. The result is not replicated, and nothing waits for it.

use std::sync::Arc;
use std::time::Duration;

use cluster_backup::format::names::WalName;
use cluster_core::decide::leader::backups;
use cluster_core::model::cluster::lease::BootTime;
use cluster_core::model::{ArchiveAudit, AuditFindings, MemberName};
use cluster_host::clock::{millis, now_unix_ms};
use tokio::sync::watch;

use crate::backup::cli::CliError;
use crate::status::model::LocalStatus;

use super::catalog::CatalogUpdates;
use crate::backup::cli::BackupCli;
use crate::backup::require_own_repository;

/// Interval for checking whether an audit is due.
const POLL_INTERVAL: Duration = Duration::from_secs(5);

/// The shortest interval while the last audit was not clean, so that a correction soon shows.
const RETRY_INTERVAL: Duration = Duration::from_secs(10);
/// Retries take at most this fraction of the time, because a large archive is slow to list.
const RETRY_SHARE: u32 = 10;

/// The task that audits the WAL archive.
pub struct Auditor {
    /// This member's name.
    pub me: MemberName,
    /// Runs the audit.
    pub cli: BackupCli,
    /// The latest status, including other members' audits.
    pub status: watch::Receiver<Arc<LocalStatus>>,
    /// This host's boot clock.
    pub clock: fn() -> BootTime,
    /// Interval between audits.
    pub interval: Duration,
    /// Publishes the latest result.
    pub result: watch::Sender<Option<ArchiveAudit>>,
    /// Queue for the backups found, which update the catalog.
    pub catalog_updates: Arc<CatalogUpdates>,
}

impl Auditor {
    /// Runs until `shutdown`.
    pub async fn run(self, mut shutdown: watch::Receiver<bool>) {
        tokio::select! {
            _ = shutdown.wait_for(|stop| *stop) => {}
            () = self.audit_loop() => {}
        }
    }

    async fn audit_loop(&self) {
        // Remember the latest archived segment, because a restarted daemon on the primary forgets
        // it. Names sort by timeline, then by position.
        let mut archived: Option<String> = None;
        let mut retry = RETRY_INTERVAL;
        loop {
            tokio::time::sleep(POLL_INTERVAL.min(self.interval)).await;
            let status = Arc::clone(&self.status.borrow());
            if let Some(database) = self.due(&status, retry) {
                let newest = status.newest_archived().filter(|name| is_segment(name));
                archived = archived.max(newest.map(str::to_owned));
                let began = tokio::time::Instant::now();
                let found = self.cli.audit(database, archived.as_deref()).await;
                let took = if found.is_ok() {
                    began.elapsed()
                } else {
                    Duration::ZERO
                };
                retry = RETRY_INTERVAL.max(took * RETRY_SHARE);
                self.publish(found.map(|(found, backups)| {
                    self.catalog_updates.found(&status.state.catalogue, backups);
                    found
                }));
            }
        }
    }

    /// The system identifier to audit, if an audit is due and this member is responsible.
    fn due(&self, status: &LocalStatus, retry: Duration) -> Option<u64> {
        let database = status.state.system_identifier?;
        let now = now_unix_ms();

        let last_audit = [self.last_result(), status.audit().map(|(_, audit)| audit)];
        let last_audit = last_audit
            .iter()
            .flatten()
            .max_by_key(|audit| audit.looked_unix_ms);
        let is_clean = |found: &AuditFindings| {
            found.missing == 0
                && found.problems.is_empty()
                && (found.backups > 0 || status.state.catalogue.is_empty())
        };
        let is_settled = last_audit.is_some_and(|audit| {
            audit.failure.is_none() && audit.found.as_ref().is_some_and(is_clean)
        });
        let interval = millis(if is_settled {
            self.interval
        } else {
            self.interval.min(retry)
        });
        // Clocks differ between hosts, so an audit time in the future counts by its distance from
        // now.
        let is_due = last_audit.is_none_or(|audit| now.abs_diff(audit.looked_unix_ms) >= interval);
        let is_own = require_own_repository(&status.state, &self.cli.repository).is_ok();
        let is_mine = || {
            status
                .with_view((self.clock)(), backups::archive_checker)
                .as_ref()
                == Some(&self.me)
        };
        (is_due && is_own && is_mine()).then_some(database)
    }

    fn last_result(&self) -> Option<ArchiveAudit> {
        self.result.borrow().clone()
    }

    fn publish(&self, found: Result<AuditFindings, CliError>) {
        let before = self.last_result().unwrap_or_default();
        let mut audit = ArchiveAudit {
            looked_unix_ms: now_unix_ms(),
            failure: None,
            found: before.found.clone(),
        };
        match found {
            Ok(found) => {
                let missing =
                    |audit: &ArchiveAudit| audit.found.as_ref().map_or(0, |audit| audit.missing);
                if found.missing > 0 && missing(&before) != found.missing {
                    let names = found.names.join(", ");
                    let missing = found.missing;
                    tracing::warn!(missing, names, "the WAL archive has a gap");
                }
                audit.found = Some(found);
            }
            Err(error) => {
                let error = error.to_string();
                if before.failure.as_ref() != Some(&error) {
                    tracing::warn!(error, "could not audit the WAL archive");
                }
                audit.failure = Some(error);
            }
        }
        self.result.send_replace(Some(audit));
    }
}

fn is_segment(name: &str) -> bool {
    WalName::parse(name).is_ok_and(|name| name.is_segment())
}
