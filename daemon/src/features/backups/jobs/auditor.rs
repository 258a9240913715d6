//! Periodically checks that the WAL archive has no gap from the oldest backup to the present.
//!
//! One member, the one that also runs verifications, does this and includes the result in its
//! report. The result is not replicated, and nothing waits for it.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use cluster_backup::codec::keys;
use cluster_backup::format::names::{self, WalName};
use cluster_backup::storage::damage::{DamageLog, Record};
use cluster_backup::storage::pgbackrest;
use cluster_backup::storage::usability::Condition;
use cluster_core::base::lease::BootTime;
use cluster_core::features::backups;
use cluster_core::{
    ArchiveAudit, AuditFindings, BackupOutcome, CataloguedBackup, MemberName, RunKind,
};
use cluster_host::clock::now_unix_ms;
use tokio::sync::watch;
use tokio::time::Instant;

use super::catalog::CatalogUpdates;
use crate::config::BackupConfig;
use crate::features::backups::cli::BackupCli;
use crate::features::backups::error::BackupError;
use crate::features::backups::identity::RepositoryVerifier;
use crate::features::backups::pace;
use crate::reconcile::local_status::LocalStatus;

/// Interval for checking whether an audit is due.
const POLL_INTERVAL: Duration = Duration::from_secs(5);

/// The shortest interval while the last audit was not clean, so that a correction soon shows.
const RETRY_INTERVAL: Duration = Duration::from_secs(10);
/// Retries take at most this fraction of the time, because a large archive is slow to list.
const RETRY_SHARE: u32 = 10;
/// A warning may last for days, so it is checked this many times less often.
const WARNING_FACTOR: u32 = 6;
/// Like `RETRY_SHARE`, for the listings of WAL between audits.
const LISTING_SHARE: u32 = 100;
/// A larger archive is listed only by audits, which use none of the daemon's memory.
const MAX_LISTED_SEGMENTS: u64 = 20_000;

/// The task that audits the WAL archive.
#[derive(Clone)]
pub struct Auditor {
    /// This member's name.
    pub me: MemberName,
    /// Runs the audit.
    pub cli: BackupCli,
    /// Opens the repository between audits.
    pub verifier: Arc<RepositoryVerifier>,
    /// The latest status, including other members' audits.
    pub status: watch::Receiver<Arc<LocalStatus>>,
    /// This host's boot clock.
    pub clock: fn() -> BootTime,
    /// The interval between audits, and the keys.
    pub config: BackupConfig,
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
        let (mut retry, mut surveyed) = (RETRY_INTERVAL, Instant::now());
        let (mut outline, mut next_listing) = (None, Instant::now());
        let (config, interval) = (&self.config, self.config.audit_interval);
        let mut audited = None;
        // Between audits, an object store is looked at only once the cluster state has changed, as it
        // does with each backup, verification and prune. These are the log indexes of the last times.
        let (mut looked_at, mut audited_at) = (None, None);
        let is_free = !pace::is_metered(&self.cli.repository);
        loop {
            tokio::time::sleep(POLL_INTERVAL.min(interval)).await;
            let status = Arc::clone(&self.status.borrow());
            let checker = status.with_view((self.clock)(), backups::leader::archive_checker);
            let database = self.cli.database(&status).ok();
            // An upgrade and its undo can both happen between two rounds, and each empties the catalog.
            let current = Some((database, status.state.database_switches().count()));
            if std::mem::replace(&mut audited, current) != current {
                // An upgrade or its undo has replaced the database.
                (archived, outline) = (None, None);
                self.result.send_replace(None);
            }
            let Some(database) = database.filter(|_| checker.as_ref() == Some(&self.me)) else {
                continue;
            };
            let index = Some(status.applied_index);
            let may_look = is_free || looked_at != index;
            let key =
                keys::require_match(config.read.identity.as_deref(), &config.options.recipients);
            if let Err(error) = &key {
                self.publish(Err(error));
            }
            // The check `repository` reports an error, and put-only credentials always cause one.
            let changed = |is_due| Box::pin(self.changed_backups(&status, database, is_due));
            if key.is_err() || !status.own.health.backups.reads_repository {
                let is_due = surveyed.elapsed() >= interval;
                if is_due {
                    surveyed = Instant::now();
                }
                looked_at = index;
                if (is_due || may_look)
                    && let Ok(Some(backups)) = changed(is_due).await
                {
                    self.catalog_updates.found(&status.state.catalogue, backups);
                }
                continue;
            }
            let (age, is_clean) = self.last_audit(&status);
            // A new backup or a prune may end a warning.
            let found = status.audit().and_then(|(_, audit)| audit.found);
            let has_warning = found.is_some_and(|found| !found.warnings.is_empty());
            let newest = status.newest_archived().filter(|name| is_segment(name));
            archived = archived.max(newest.map(str::to_owned));
            let (began, mut has_wal_changed) = (Instant::now(), false);
            if may_look && is_clean && age >= retry && began >= next_listing {
                let listed = Box::pin(self.list_wal(database, archived.as_deref())).await;
                if let Ok(listed) = listed {
                    let delay = interval.min(began.elapsed() * LISTING_SHARE);
                    next_listing = began + RETRY_INTERVAL.max(delay);
                    has_wal_changed = listed != outline;
                    outline = listed;
                    looked_at = index;
                }
            } else if !is_clean {
                outline = None;
            }
            if age >= interval
                || has_wal_changed
                || has_warning && (is_free || audited_at != index) && age >= retry * WARNING_FACTOR
                || age >= retry
                    && (!is_clean || may_look && matches!(changed(false).await, Ok(Some(_))))
            {
                audited_at = index;
                let began = Instant::now();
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

    /// What an audit must follow when it changes. `None` for pgBackRest, which would need a process.
    async fn list_wal(
        &self,
        database: u64,
        archived: Option<&str>,
    ) -> Result<Option<(WalOutline, Vec<Record>)>, BackupError> {
        if pgbackrest::is_stanza_location(&self.cli.repository) {
            return Ok(None);
        }
        let repository = self.verifier.reader().await?;
        let damage = DamageLog::of(&repository, database).standing().await?;
        let audited = self
            .status
            .borrow()
            .audit()
            .and_then(|(_, audit)| audit.found);
        let objects = if audited.is_some_and(|found| found.segments > MAX_LISTED_SEGMENTS) {
            Vec::new()
        } else {
            repository.list(&names::wal(database)).await?
        };
        let files = objects.iter().filter_map(|name| name.rsplit('/').nth(1));
        Ok(Some((WalOutline::of(files, archived), damage)))
    }

    /// The usable backups, if they differ from the catalog. Unless a survey `is_due`, it is enough
    /// that the catalog's oldest, newest and newest verified backups exist.
    /// This normally takes a few requests, but pgBackRest would need a process.
    async fn changed_backups(
        &self,
        status: &LocalStatus,
        database: u64,
        is_due: bool,
    ) -> anyhow::Result<Option<Vec<CataloguedBackup>>> {
        if pgbackrest::is_stanza_location(&self.cli.repository) {
            return Ok(None);
        }
        let (repository, known) = (self.verifier.reader().await?, &status.state.catalogue);
        if !is_due && let Some(newest) = known.iter().max_by_key(|backup| backup.ended_unix_ms) {
            let mut exists = true;
            let mut ids = BTreeSet::from([&newest.id, &known[0].id]);
            ids.extend(newest.builds_on.first());
            let runs = status.state.runs(RunKind::Verify);
            let verified = runs.filter_map(|run| match run.ended()? {
                (_, BackupOutcome::Verified(found)) if run.is_success() => found.backup.as_ref(),
                _ => None,
            });
            ids.extend(
                verified
                    .filter(|id| known.iter().any(|it| it.id == **id))
                    .max(),
            );
            for id in ids {
                let manifest = names::of_backup(database, id, names::MANIFEST);
                exists &= repository.size(&manifest).await?.is_some();
            }
            if exists {
                return Ok(None);
            }
        }
        // Start no process for an empty repository, or with put-only credentials.
        if repository
            .folders(&names::backups(database))
            .await?
            .is_empty()
        {
            return Ok((!known.is_empty()).then(Vec::new));
        }
        let (mut found, conditions, _) = self
            .verifier
            .catalog(&self.cli.binary, Some(database))
            .await?;
        found.retain(|backup| conditions.get(&backup.id).is_some_and(Condition::is_usable));
        let is_same =
            found.len() == known.len() && found.iter().all(|backup| known.contains(backup));
        Ok((!is_same).then_some(found))
    }

    /// The age of the latest audit by any member, and whether it found nothing wrong.
    fn last_audit(&self, status: &LocalStatus) -> (Duration, bool) {
        let all = [self.last_result(), status.audit().map(|(_, audit)| audit)];
        let Some(audit) = all
            .iter()
            .flatten()
            .max_by_key(|audit| audit.looked_unix_ms)
        else {
            return (Duration::MAX, false);
        };
        let is_clean = audit.found.as_ref().is_some_and(|found| {
            found.missing == 0
                && found.problems.is_empty()
                && (found.backups > 0 || status.state.catalogue.is_empty())
        });
        // Clocks differ between hosts, so an audit time in the future counts by its distance from
        // now.
        let age = Duration::from_millis(now_unix_ms().abs_diff(audit.looked_unix_ms));
        (age, is_clean && audit.failure.is_none())
    }

    fn last_result(&self) -> Option<ArchiveAudit> {
        self.result.borrow().clone()
    }

    fn publish(&self, found: Result<AuditFindings, impl std::fmt::Display>) {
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

/// Changes when a segment disappears, but rarely when one is archived.
#[derive(Debug, PartialEq, Eq)]
struct WalOutline {
    /// The first and last names of the runs of consecutive segments, except the newest name.
    bounds: Vec<u128>,
    has_archived: bool,
}

impl WalOutline {
    fn of<'a>(files: impl Iterator<Item = &'a str>, archived: Option<&str>) -> WalOutline {
        let number = |name: &str| u128::from_str_radix(name, 16).ok();
        let all: BTreeSet<u128> = files.filter_map(number).collect();
        let is_bound = |name: &u128| {
            !all.contains(&name.wrapping_sub(1))
                || !all.contains(&name.wrapping_add(1)) && Some(name) != all.last()
        };
        WalOutline {
            bounds: all.iter().copied().filter(is_bound).collect(),
            has_archived: archived
                .and_then(number)
                .is_none_or(|name| all.contains(&name)),
        }
    }
}

fn is_segment(name: &str) -> bool {
    WalName::parse(name).is_ok_and(|name| name.is_segment())
}

#[cfg(test)]
mod tests {
    use super::WalOutline;

    #[test]
    fn a_removed_segment_changes_the_outline_and_a_new_one_does_not() {
        let of = |files: &str| WalOutline::of(files.split(' '), Some("B"));
        assert_eq!(of("9 A B"), of("9 A B B.28.backup C"));
        for files in ["A B", "9 B", "9 A", "9 A B D", ""] {
            assert_ne!(of("9 A B"), of(files), "{files}");
        }
    }
}
