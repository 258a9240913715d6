//! Collects the results of the background tasks for the member's report.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use cluster_core::base::check::CheckResult;
use cluster_core::base::collations::{CollationFacts, Collations};
use cluster_core::base::finding::Code;
use cluster_core::base::progress::Progress;
use cluster_core::base::slot::SlotReport;
use cluster_core::base::volumes::MissingVolume;
use cluster_core::features::backups::state::archive_report::{ArchiveReport, RepositoryIdentity};
use cluster_core::features::backups::state::health::BackupsHealth;
use cluster_core::features::backups::state::job::ManualJob;
use cluster_core::features::backups::state::repository::BackupSetupReport;
use cluster_core::features::backups::state::run::FailedBackup;
use cluster_core::features::endpoint::state::{AddressesReport, EndpointReport};
use cluster_core::features::scrubs::state::IntegrityReport;
use cluster_core::features::settings::effect::SettingsEffect;
use cluster_core::features::settings::pending::{ParameterRefusal, PendingRestartReport};
use cluster_core::features::sites::state::RemoteProbe;
use cluster_core::features::slots::state::{SlotListing, SlotStatus};
use cluster_core::features::status::host::HostFacts;
use cluster_core::{ArchiveAudit, Epoch, Health, Lsn};
use cluster_postgres::Slots;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::futures::Notified;
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

use super::evidence::Evidence;
use super::probes::Probes;
use crate::features::slots::primary_slots::PrimarySlots;
use crate::features::status::job_store::JobStore;
use crate::sys::carry_over;

/// The latest results of the background tasks.
#[derive(Default)]
pub struct Findings {
    inner: Mutex<Inner>,
    pub(crate) archive: Option<watch::Receiver<Option<ArchiveReport>>>,
    pub(super) audit: Option<watch::Receiver<Option<ArchiveAudit>>>,
    pub(super) restoring: Option<watch::Receiver<Option<String>>>,
    pub(crate) written: Notify,
    pub(super) remote_changed: Notify,
    /// How many prepared statements have failed on this primary because their columns had changed.
    pub stale_plans: AtomicU64,
    /// The outcomes of jobs.
    pub job_store: JobStore,
}

#[derive(Default)]
pub(crate) struct Inner {
    /// The fields that are reported as the tasks set them.
    pub(crate) health: Health,
    pub(super) jobs: Option<watch::Receiver<Vec<ManualJob>>>,
    pub(super) failed_backup: Option<watch::Receiver<Option<FailedBackup>>>,
    pub(crate) probes: Probes,
    pub(super) backup_progress: Option<watch::Receiver<Option<Progress>>>,
    pub(crate) checkpointed: Epoch,
    /// The settings revision that the server has loaded, and for which role.
    pub(crate) loaded_settings: Option<(u64, cluster_core::features::settings::role::Role)>,
    pub(crate) settings_effect: SettingsEffect,
    slot_listing: Option<SlotListing>,
    own_slots: Option<Slots>,
    pub(crate) remote_slots: PrimarySlots,
    collations: Arc<CollationFacts>,
    pub(crate) checks: Evidence,
}

fn latest<T: Clone + Default>(receiver: &Option<watch::Receiver<T>>) -> T {
    receiver.as_ref().map_or_default(|it| it.borrow().clone())
}

impl Findings {
    /// Creates the findings, including the state of the WAL archive if there is one.
    pub fn with_archive(
        archive: Option<watch::Receiver<Option<ArchiveReport>>>,
        audit: watch::Receiver<Option<ArchiveAudit>>,
        restoring: watch::Receiver<Option<String>>,
        (reads_repository, backs_up_primary_only): (bool, bool),
        has_restore_command: bool,
    ) -> Findings {
        let findings = Findings {
            archive,
            audit: Some(audit),
            restoring: Some(restoring),
            ..Findings::default()
        };
        findings.lock().health.backups = BackupsHealth {
            reads_repository,
            has_restore_command,
            backs_up_primary_only,
            ..BackupsHealth::default()
        };
        findings
    }

    /// Takes over the passed checks of the previous process, and keeps them for the next.
    pub fn carry_over(self: &Arc<Self>, state_dir: &Path) {
        let findings = Arc::clone(self);
        let current = move || findings.lock().checks.to_carry(Instant::now());
        if let Some(carried) = carry_over::exchange(state_dir, "checks", current) {
            self.lock().checks.inherit(carried, Instant::now());
        }
    }

    /// The member's current health.
    pub fn health(&self) -> Health {
        let mut inner = self.lock();
        let mut health = inner.health.clone();
        (health.status.checks, health.status.unknown_checks) = inner.checks.at(Instant::now());
        let failover = &mut health.failover;
        failover.data_volume = inner.probes.data.probe();
        failover.wal_volume = inner.probes.wal().probe();
        failover.commit = inner.probes.commit.probe();
        failover.computed_age_ms = inner.probes.computed_age_ms();
        failover.reads_archive =
            health.backups.reads_repository || health.backups.has_restore_command;
        health.settings.effect = Some(Box::new(inner.settings_effect.clone()));
        health.slots.status = SlotStatus {
            listing: inner.slot_listing,
            ..inner
                .own_slots
                .as_ref()
                .map(Slots::status)
                .unwrap_or_default()
        };
        health.restore.restoring = latest(&self.restoring);
        let backups = &mut health.backups;
        backups.archive = latest(&self.archive);
        backups.audit = latest(&self.audit);
        backups.has_repository = self.archive.is_some();
        backups.knows_catalogue = true;
        backups.job_records = self.job_store.report();
        backups.backing_up = latest(&inner.backup_progress).map(|it| it.to_string());
        backups.jobs = latest(&inner.jobs);
        backups.failed_backup = latest(&inner.failed_backup);
        health
    }

    /// Includes the progress of a running backup in this member's reports.
    pub fn watch_backup_progress(&self, progress: watch::Receiver<Option<Progress>>) {
        self.lock().backup_progress = Some(progress);
    }

    /// Records the primary's flush position, whose advance shows that its storage works.
    pub(crate) fn note_flushed(&self, flushed: Lsn) {
        self.lock().probes.note_flushed(flushed);
    }

    /// Includes these manual jobs in this member's reports.
    pub fn watch_jobs(&self, jobs: watch::Receiver<Vec<ManualJob>>) {
        self.lock().jobs = Some(jobs);
    }

    /// Includes the failure of the latest backup in this member's reports.
    pub fn watch_backup_failure(&self, failure: watch::Receiver<Option<FailedBackup>>) {
        self.lock().failed_backup = Some(failure);
    }

    /// Records this member's backup configuration.
    pub fn set_backup(&self, report: Option<BackupSetupReport>) {
        self.lock().health.backups.setup = report.map(Box::new);
    }

    /// Records which repository this member expects.
    pub fn set_repository(&self, repository: Option<RepositoryIdentity>) {
        self.lock().health.backups.repository = repository;
    }

    /// Reports whether that repository belongs to another cluster.
    pub fn set_foreign_repository(&self, is_foreign: bool) {
        self.lock().health.backups.has_foreign_repository = is_foreign;
    }

    /// Declares that `set_check` is called for this check every `interval`. It is reported as unknown
    /// before the first call, and when the calls stop.
    pub fn require_check(&self, code: Code, interval: Duration) {
        self.lock().checks.require(code.name(), interval);
    }

    /// Removes a required check that no longer applies.
    pub fn withdraw_check(&self, code: Code) {
        self.lock().checks.withdraw(code.name());
    }

    /// Records the state of the virtual IP addresses on this host.
    pub fn set_addresses(&self, report: Option<AddressesReport>) {
        self.lock().health.endpoint.addresses = report.map(Box::new);
    }

    /// Records the state of the pooler on this host.
    pub fn set_endpoint(&self, report: Option<EndpointReport>) {
        self.lock().health.endpoint.pooler = report.map(Box::new);
    }

    /// Makes a required check unknown, because it cannot run now.
    pub fn forget_check(&self, code: Code) {
        self.lock().checks.record(code.name(), None, None);
    }

    /// Records the result of a check for this member's report. `None`: it does not apply now.
    pub fn set_check(&self, code: Code, result: Option<CheckResult>) {
        let name = code.name();
        let problem = result.as_ref().and_then(CheckResult::problem).cloned();
        let before = self
            .lock()
            .checks
            .record(name, result, Some(Instant::now()));
        match (before.as_ref().and_then(CheckResult::problem), problem) {
            (None, Some(problem)) => {
                tracing::warn!(check = name, error = problem.message, "check failed");
            }
            (Some(_), None) => tracing::info!(check = name, "check no longer fails"),
            (None, None) | (Some(_), Some(_)) => {}
        }
    }

    pub(crate) fn set_integrity(&self, report: IntegrityReport) {
        self.lock().health.scrubs.integrity = Some(Box::new(report));
    }

    pub(crate) fn set_missing_volume(&self, missing: Option<MissingVolume>) {
        self.lock().health.failover.missing_volume = missing.map(Box::new);
    }

    pub(crate) fn set_remote(&self, probe: Option<RemoteProbe>) {
        // A primary's position changes all the time, and nothing waits for it.
        let awaited = |probe: Option<&RemoteProbe>| {
            let server = probe?.server?;
            Some((
                server.is_in_history,
                (!server.is_primary).then_some(server.end),
            ))
        };
        let mut inner = self.lock();
        if awaited(inner.health.sites.remote.as_deref()) != awaited(probe.as_ref()) {
            self.remote_changed.notify_one();
        }
        inner.health.sites.remote = probe.map(Box::new);
    }

    /// Resolves when the probe of another cluster has a result that should be reported at once.
    pub(crate) fn remote_changed(&self) -> Notified<'_> {
        self.remote_changed.notified()
    }

    pub(crate) fn set_pending(&self, found: Option<PendingRestartReport>) {
        self.lock().health.settings.pending_restart = found;
    }

    pub(crate) fn set_refusal(&self, found: Option<ParameterRefusal>) {
        self.lock().health.settings.refusal = found;
    }

    /// Changes the description of this host.
    pub fn edit_host(&self, edit: impl FnOnce(&mut HostFacts)) {
        edit(self.lock().health.status.host.get_or_insert_default());
    }

    pub(crate) fn set_collations(&self, found: Option<Collations>) {
        self.lock().health.failover.collations = found;
    }

    pub(crate) fn edit_collation_facts(&self, edit: impl FnOnce(&mut CollationFacts)) {
        edit(Arc::make_mut(&mut self.lock().collations));
    }

    pub(crate) fn collation_facts(&self) -> Arc<CollationFacts> {
        Arc::clone(&self.lock().collations)
    }

    pub(crate) fn set_slots(&self, found: Vec<SlotReport>, listing: Option<SlotListing>) {
        let mut inner = self.lock();
        (inner.health.slots.observed, inner.slot_listing) = (found, listing);
    }

    /// Includes the status of these slots in every report. A start changes it at once.
    pub(crate) fn watch_slots(&self, slots: Slots) {
        self.lock().own_slots = Some(slots);
    }

    /// Discards the pending restarts after parameters were written, so that they are queried again.
    pub(crate) fn invalidate_pending(&self) {
        self.lock().health.settings.pending_restart = None;
        self.written.notify_one();
    }

    /// Resolves at the next call of `invalidate_pending`.
    pub(crate) fn pending_invalidated(&self) -> Notified<'_> {
        self.written.notified()
    }

    pub(crate) fn count_foreign_walsenders(&self, count: usize) {
        self.lock().health.replication.strangers_ended += count as u64;
    }

    /// The latest epoch in which this member completed a checkpoint.
    pub fn checkpointed(&self) -> Epoch {
        self.lock().checkpointed
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock()
    }
}
