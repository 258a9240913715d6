//! Settings for backup verification, retention, scrubbing, drills and recovery objectives.

use serde::{Deserialize, Serialize};

use super::fields::settings_group;
use crate::base::Recurrence;
use crate::features::backups::state::repository::{BackupSetup, Destination, Store};
use crate::features::backups::state::run::VerifyLevel;
use crate::features::drills::state::{DrillFault, DrillKind};
use crate::features::scrubs::state::CorruptionPolicy;

/// The maximum of `incrementals`. A restore reads the whole chain, and one damaged backup
/// invalidates all later ones.
pub const MAX_INCREMENTALS: u32 = 100;

/// The default of `scrub_rate`, in bytes per second: a terabyte in about nine hours.
const SCRUB_RATE: u64 = 32 << 20;

/// The default of `drill_window_length`.
const DRILL_WINDOW_LENGTH_MS: u64 = 3_600_000;

settings_group! {
    /// The recovery settings. An objective of `None` is not checked.
    RecoverySettings, RecoverySetting;
    #[serde(skip_serializing_if = "is_default")]
    incrementals: Incrementals(u32) = 0,
    #[serde(skip_serializing_if = "Recurrence::is_off")]
    full_backup_schedule: FullBackupSchedule(Recurrence) = Recurrence::Off,
    #[serde(skip_serializing_if = "Recurrence::is_off")]
    differential_backup_schedule: DifferentialBackupSchedule(Recurrence) = Recurrence::Off,
    verify_schedule: VerifySchedule(Recurrence) = Recurrence::Off,
    verify_level: VerifyLevel(VerifyLevel) = VerifyLevel::default(),
    verify_timeout_ms: VerifyTimeoutMs(u64) = 6 * 3_600_000,
    prune_schedule: PruneSchedule(Recurrence) = Recurrence::Off,
    keep_window_ms: KeepWindowMs(u64) = 168 * 3_600_000,
    keep_at_least: KeepAtLeast(u32) = 2,
    rto_ms: RtoMs(Option<u64>) = None,
    rpo_ms: RpoMs(Option<u64>) = None,
    backup_age_ms: BackupAgeMs(Option<u64>) = None,
    verification_age_ms: VerificationAgeMs(Option<u64>) = None,
    #[serde(skip_serializing_if = "Recurrence::is_off")]
    scrub_schedule: ScrubSchedule(Recurrence) = Recurrence::Off,
    #[serde(skip_serializing_if = "is_default_scrub_rate")]
    scrub_rate: ScrubRate(u64) = SCRUB_RATE,
    #[serde(skip_serializing_if = "is_default")]
    corruption_policy: CorruptionPolicy(CorruptionPolicy) = CorruptionPolicy::default(),
    #[serde(skip_serializing_if = "Recurrence::is_off")]
    failover_drill_schedule: FailoverDrillSchedule(Recurrence) = Recurrence::Off,
    #[serde(skip_serializing_if = "Recurrence::is_off")]
    restore_drill_schedule: RestoreDrillSchedule(Recurrence) = Recurrence::Off,
    #[serde(skip_serializing_if = "Recurrence::is_off")]
    site_drill_schedule: SiteDrillSchedule(Recurrence) = Recurrence::Off,
    #[serde(skip_serializing_if = "is_default")]
    failover_drill_fault: FailoverDrillFault(DrillFault) = DrillFault::default(),
    #[serde(skip_serializing_if = "is_default")]
    drill_accepts_data_loss: DrillAcceptsDataLoss(bool) = false,
    #[serde(skip_serializing_if = "Recurrence::is_off")]
    drill_window: DrillWindow(Recurrence) = Recurrence::Off,
    #[serde(skip_serializing_if = "is_default_window_length")]
    drill_window_length_ms: DrillWindowLengthMs(u64) = DRILL_WINDOW_LENGTH_MS,
    #[serde(skip_serializing_if = "is_default")]
    backup_repository: BackupRepository(Destination) = Destination::Unset,
    #[serde(skip_serializing_if = "is_default")]
    backup_recipients: BackupRecipients(Vec<String>) = Vec::new(),
    #[serde(skip_serializing_if = "is_default")]
    backup_copies: BackupCopies(Vec<Store>) = Vec::new(),
    #[serde(skip_serializing_if = "is_default")]
    backup_stream_interval_ms: BackupStreamIntervalMs(u64) = 0,
}

impl RecoverySettings {
    /// The settings that override `[backup]` in the config files.
    pub fn backup_setup(&self) -> BackupSetup {
        BackupSetup {
            repository: self.backup_repository.clone(),
            recipients: self.backup_recipients.clone(),
            copies: self.backup_copies.clone(),
            stream_interval_ms: self.backup_stream_interval_ms,
        }
    }

    /// Replaces those settings.
    pub fn set_backup_setup(&mut self, setup: BackupSetup) {
        self.backup_repository = setup.repository;
        self.backup_recipients = setup.recipients;
        self.backup_copies = setup.copies;
        self.backup_stream_interval_ms = setup.stream_interval_ms;
    }

    /// The schedule of a kind of drill.
    pub fn drill_schedule(&self, kind: DrillKind) -> &Recurrence {
        match kind {
            DrillKind::Failover => &self.failover_drill_schedule,
            DrillKind::Restore => &self.restore_drill_schedule,
            DrillKind::Site => &self.site_drill_schedule,
        }
    }
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

fn is_default_window_length(ms: &u64) -> bool {
    *ms == DRILL_WINDOW_LENGTH_MS
}

fn is_default_scrub_rate(rate: &u64) -> bool {
    *rate == SCRUB_RATE
}
