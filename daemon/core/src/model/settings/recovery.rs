//! Settings for backup verification, retention, scrubbing, drills and recovery objectives.

use std::str::FromStr;

use serde::{Deserialize, Serialize};

use super::recurrence::Recurrence;
use crate::model::backup::drill::{DrillFault, DrillKind};
use crate::model::keyword::InvalidKeyword;
use crate::model::operations::integrity::CorruptionPolicy;

/// The maximum of `incrementals`. A restore reads the whole chain, and one damaged backup
/// invalidates all later ones.
pub const MAX_INCREMENTALS: u32 = 100;

/// The default of `scrub_rate`, in bytes per second: a terabyte in about nine hours.
const SCRUB_RATE: u64 = 32 << 20;

/// The default of `drill_window_length`.
const DRILL_WINDOW_LENGTH_MS: u64 = 3_600_000;

/// The depth of a scheduled verification. Each level includes the previous ones.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum VerifyLevel {
    /// Checks every object of the backup.
    Files,
    /// Checks the archived WAL from the backup to the end of the archive.
    Archive,
    /// Restores the backup and starts PostgreSQL on it.
    #[default]
    Start,
    /// Compares every table with a running standby at the same LSN.
    Replay,
}

impl VerifyLevel {
    /// The name used in settings.
    pub fn as_str(self) -> &'static str {
        match self {
            VerifyLevel::Files => "files",
            VerifyLevel::Archive => "archive",
            VerifyLevel::Start => "start",
            VerifyLevel::Replay => "replay",
        }
    }
}

impl FromStr for VerifyLevel {
    type Err = InvalidKeyword;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        [
            VerifyLevel::Files,
            VerifyLevel::Archive,
            VerifyLevel::Start,
            VerifyLevel::Replay,
        ]
        .into_iter()
        .find(|level| level.as_str() == text)
        .ok_or_else(|| {
            InvalidKeyword::new(
                "verification level",
                text,
                "files, archive, start or replay",
            )
        })
    }
}

/// The recovery settings. Durations are in milliseconds, and an objective of `None` is not checked.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct RecoverySettings {
    /// Number of incremental backups after each full backup. Default: 0, so every backup is full.
    #[serde(skip_serializing_if = "is_default")]
    pub incrementals: u32,
    /// The first backup after each of these times is full, and the others are not. Overrides `incrementals`.
    #[serde(skip_serializing_if = "Recurrence::is_off")]
    pub full_backup_schedule: Recurrence,
    /// The first backup after each of these times is differential, unless a full backup is due.
    #[serde(skip_serializing_if = "Recurrence::is_off")]
    pub differential_backup_schedule: Recurrence,
    /// When the latest backup is verified. Default: never.
    pub verify_schedule: Recurrence,
    /// The depth of a scheduled verification.
    pub verify_level: VerifyLevel,
    /// A verification that takes longer is aborted as `TIMED_OUT`. Default: 6 h.
    pub verify_timeout_ms: u64,
    /// When expired backups and WAL are deleted. Default: never.
    pub prune_schedule: Recurrence,
    /// The point-in-time recovery window to retain. Default: 168 h.
    pub keep_window_ms: u64,
    /// Minimum number of backups to retain, regardless of age. Default: 2.
    pub keep_at_least: u32,
    /// Recovery time objective: the maximum time until queries are answered again, both after a
    /// failover and in a restore from the repository.
    pub rto_ms: Option<u64>,
    /// Recovery point objective: the maximum period of commits lost if all members are lost.
    pub rpo_ms: Option<u64>,
    /// Maximum age of the latest backup.
    pub backup_age_ms: Option<u64>,
    /// Maximum age of the latest successful verification.
    pub verification_age_ms: Option<u64>,
    /// When each member checks its data for corruption. Default: never.
    #[serde(skip_serializing_if = "Recurrence::is_off")]
    pub scrub_schedule: Recurrence,
    /// The maximum read rate of a scrub, in bytes per second.
    #[serde(skip_serializing_if = "is_default_scrub_rate")]
    pub scrub_rate: u64,
    /// What happens to a corrupt member.
    #[serde(skip_serializing_if = "is_default")]
    pub corruption_policy: CorruptionPolicy,
    /// When a failover drill is due. Default: never.
    #[serde(skip_serializing_if = "Recurrence::is_off")]
    pub failover_drill_schedule: Recurrence,
    /// When a restore drill is due. Default: never.
    #[serde(skip_serializing_if = "Recurrence::is_off")]
    pub restore_drill_schedule: Recurrence,
    /// When a site drill is due. Default: never.
    #[serde(skip_serializing_if = "Recurrence::is_off")]
    pub site_drill_schedule: Recurrence,
    /// The fault of a failover drill that names none.
    #[serde(skip_serializing_if = "is_default")]
    pub failover_drill_fault: DrillFault,
    /// Whether a scheduled failover drill runs although it can lose commits.
    #[serde(skip_serializing_if = "is_default")]
    pub drill_accepts_data_loss: bool,
    /// When the window for scheduled drills opens. Default: whenever a drill is due.
    #[serde(skip_serializing_if = "Recurrence::is_off")]
    pub drill_window: Recurrence,
    /// How long the window stays open. Default: 1 h.
    #[serde(skip_serializing_if = "is_default_window_length")]
    pub drill_window_length_ms: u64,
}

impl Default for RecoverySettings {
    fn default() -> Self {
        RecoverySettings {
            incrementals: 0,
            full_backup_schedule: Recurrence::Off,
            differential_backup_schedule: Recurrence::Off,
            verify_schedule: Recurrence::Off,
            verify_level: VerifyLevel::default(),
            verify_timeout_ms: 6 * 3_600_000,
            prune_schedule: Recurrence::Off,
            keep_window_ms: 168 * 3_600_000,
            keep_at_least: 2,
            rto_ms: None,
            rpo_ms: None,
            backup_age_ms: None,
            verification_age_ms: None,
            scrub_schedule: Recurrence::Off,
            scrub_rate: SCRUB_RATE,
            corruption_policy: CorruptionPolicy::default(),
            failover_drill_schedule: Recurrence::Off,
            restore_drill_schedule: Recurrence::Off,
            site_drill_schedule: Recurrence::Off,
            failover_drill_fault: DrillFault::default(),
            drill_accepts_data_loss: false,
            drill_window: Recurrence::Off,
            drill_window_length_ms: DRILL_WINDOW_LENGTH_MS,
        }
    }
}

/// Defines [`RecoverySetting`] with one variant for each field of [`RecoverySettings`].
macro_rules! recovery_setting {
    ($($field:ident: $variant:ident($kind:ty),)+) => {
        /// One recovery setting with its value. This is stored in the Raft log.
        #[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
        #[serde(rename_all = "snake_case")]
        #[allow(missing_docs)]
        pub enum RecoverySetting {
            $($variant($kind),)+
        }

        impl RecoverySettings {
            /// All settings.
            pub fn all(&self) -> Vec<RecoverySetting> {
                let RecoverySettings { $($field,)+ } = self.clone();
                vec![$(RecoverySetting::$variant($field),)+]
            }

            /// Applies one setting.
            pub fn set(&mut self, setting: &RecoverySetting) {
                match setting.clone() {
                    $(RecoverySetting::$variant(value) => self.$field = value,)+
                }
            }
        }
    };
}

recovery_setting! {
    incrementals: Incrementals(u32),
    full_backup_schedule: FullBackupSchedule(Recurrence),
    differential_backup_schedule: DifferentialBackupSchedule(Recurrence),
    verify_schedule: VerifySchedule(Recurrence),
    verify_level: VerifyLevel(VerifyLevel),
    verify_timeout_ms: VerifyTimeoutMs(u64),
    prune_schedule: PruneSchedule(Recurrence),
    keep_window_ms: KeepWindowMs(u64),
    keep_at_least: KeepAtLeast(u32),
    rto_ms: RtoMs(Option<u64>),
    rpo_ms: RpoMs(Option<u64>),
    backup_age_ms: BackupAgeMs(Option<u64>),
    verification_age_ms: VerificationAgeMs(Option<u64>),
    scrub_schedule: ScrubSchedule(Recurrence),
    scrub_rate: ScrubRate(u64),
    corruption_policy: CorruptionPolicy(CorruptionPolicy),
    failover_drill_schedule: FailoverDrillSchedule(Recurrence),
    restore_drill_schedule: RestoreDrillSchedule(Recurrence),
    site_drill_schedule: SiteDrillSchedule(Recurrence),
    failover_drill_fault: FailoverDrillFault(DrillFault),
    drill_accepts_data_loss: DrillAcceptsDataLoss(bool),
    drill_window: DrillWindow(Recurrence),
    drill_window_length_ms: DrillWindowLengthMs(u64),
}

impl RecoverySettings {
    /// Whether all settings have their default values.
    pub fn is_default(&self) -> bool {
        *self == RecoverySettings::default()
    }

    /// The schedule of a kind of drill.
    pub fn drill_schedule(&self, kind: DrillKind) -> &Recurrence {
        match kind {
            DrillKind::Failover => &self.failover_drill_schedule,
            DrillKind::Restore => &self.restore_drill_schedule,
            DrillKind::Site => &self.site_drill_schedule,
        }
    }

    /// The settings that differ from their defaults.
    pub fn changed(&self) -> Vec<RecoverySetting> {
        let default = RecoverySettings::default().all();
        let current = self.all().into_iter().zip(default);
        current
            .filter(|(current, default)| current != default)
            .map(|(current, _)| current)
            .collect()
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
