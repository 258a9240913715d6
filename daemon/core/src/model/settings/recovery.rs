//! Settings for backup verification, retention, scrubbing and recovery objectives.
//!
//! Parsing, display, diffs and the wire format all derive from one list, [`RecoverySetting`].

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::recurrence::Recurrence;
use crate::model::operations::integrity::CorruptionPolicy;
use crate::model::units;

/// The maximum of `incrementals`. A restore reads the whole chain, and one damaged backup
/// invalidates all later ones.
pub const MAX_INCREMENTALS: u32 = 100;

/// The default of `scrub_rate`, in bytes per second: a terabyte in about nine hours.
const SCRUB_RATE: u64 = 32 << 20;
/// The minimum of `scrub_rate`.
const MIN_SCRUB_RATE: u64 = 1 << 20;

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
    type Err = String;

    fn from_str(text: &str) -> Result<VerifyLevel, String> {
        [
            VerifyLevel::Files,
            VerifyLevel::Archive,
            VerifyLevel::Start,
            VerifyLevel::Replay,
        ]
        .into_iter()
        .find(|level| level.as_str() == text)
        .ok_or_else(|| {
            format!(
                "invalid verification level `{text}` (expected files, archive, start or replay)"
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
        }
    }
}

/// One recovery setting with its value.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[allow(missing_docs)]
pub enum RecoverySetting {
    Incrementals(u32),
    FullBackupSchedule(Recurrence),
    DifferentialBackupSchedule(Recurrence),
    VerifySchedule(Recurrence),
    VerifyLevel(VerifyLevel),
    VerifyTimeoutMs(u64),
    PruneSchedule(Recurrence),
    KeepWindowMs(u64),
    KeepAtLeast(u32),
    RtoMs(Option<u64>),
    RpoMs(Option<u64>),
    BackupAgeMs(Option<u64>),
    VerificationAgeMs(Option<u64>),
    ScrubSchedule(Recurrence),
    ScrubRate(u64),
    CorruptionPolicy(CorruptionPolicy),
}

impl RecoverySettings {
    /// Whether all settings have their default values.
    pub fn is_default(&self) -> bool {
        *self == RecoverySettings::default()
    }

    /// All settings, in display order.
    pub fn all(&self) -> Vec<RecoverySetting> {
        use RecoverySetting as One;
        vec![
            One::Incrementals(self.incrementals),
            One::FullBackupSchedule(self.full_backup_schedule.clone()),
            One::DifferentialBackupSchedule(self.differential_backup_schedule.clone()),
            One::VerifySchedule(self.verify_schedule.clone()),
            One::VerifyLevel(self.verify_level),
            One::VerifyTimeoutMs(self.verify_timeout_ms),
            One::PruneSchedule(self.prune_schedule.clone()),
            One::KeepWindowMs(self.keep_window_ms),
            One::KeepAtLeast(self.keep_at_least),
            One::RtoMs(self.rto_ms),
            One::RpoMs(self.rpo_ms),
            One::BackupAgeMs(self.backup_age_ms),
            One::VerificationAgeMs(self.verification_age_ms),
            One::ScrubSchedule(self.scrub_schedule.clone()),
            One::ScrubRate(self.scrub_rate),
            One::CorruptionPolicy(self.corruption_policy),
        ]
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

    /// Applies one setting.
    pub fn set(&mut self, setting: &RecoverySetting) {
        use RecoverySetting as One;
        match setting {
            One::Incrementals(count) => self.incrementals = *count,
            One::FullBackupSchedule(schedule) => self.full_backup_schedule = schedule.clone(),
            One::DifferentialBackupSchedule(schedule) => {
                self.differential_backup_schedule = schedule.clone()
            }
            One::VerifySchedule(schedule) => self.verify_schedule = schedule.clone(),
            One::VerifyLevel(level) => self.verify_level = *level,
            One::VerifyTimeoutMs(ms) => self.verify_timeout_ms = *ms,
            One::PruneSchedule(schedule) => self.prune_schedule = schedule.clone(),
            One::KeepWindowMs(ms) => self.keep_window_ms = *ms,
            One::KeepAtLeast(count) => self.keep_at_least = *count,
            One::RtoMs(ms) => self.rto_ms = *ms,
            One::RpoMs(ms) => self.rpo_ms = *ms,
            One::BackupAgeMs(ms) => self.backup_age_ms = *ms,
            One::VerificationAgeMs(ms) => self.verification_age_ms = *ms,
            One::ScrubSchedule(schedule) => self.scrub_schedule = schedule.clone(),
            One::ScrubRate(rate) => self.scrub_rate = *rate,
            One::CorruptionPolicy(policy) => self.corruption_policy = *policy,
        }
    }

    /// Validates the settings and returns one `key: message` entry per problem.
    pub fn problems(&self) -> Vec<String> {
        let mut messages = Vec::new();
        if self.keep_at_least == 0 {
            messages
                .push("keep_at_least: must be at least 1, or no backup would be kept".to_owned());
        }
        if self.verify_timeout_ms == 0 {
            messages.push("verify_timeout: must be at least 1ms".to_owned());
        }
        if self.scrub_rate < MIN_SCRUB_RATE {
            let minimum = units::show_bytes(MIN_SCRUB_RATE);
            messages.push(format!("scrub_rate: too low (at least {minimum})"));
        }
        for setting in self.all() {
            use RecoverySetting as One;
            match setting {
                One::RtoMs(Some(0))
                | One::RpoMs(Some(0))
                | One::BackupAgeMs(Some(0))
                | One::VerificationAgeMs(Some(0)) => messages.push(format!(
                    "{}: must be greater than 0 (an empty value removes the objective)",
                    setting.key()
                )),
                One::Incrementals(count) if count > MAX_INCREMENTALS => messages.push(format!(
                    "incrementals: a restore would need {} backups (at most {MAX_INCREMENTALS})",
                    u64::from(count) + 1
                )),
                One::Incrementals(_)
                | One::FullBackupSchedule(_)
                | One::DifferentialBackupSchedule(_)
                | One::VerifySchedule(_)
                | One::VerifyLevel(_)
                | One::VerifyTimeoutMs(_)
                | One::PruneSchedule(_)
                | One::KeepWindowMs(_)
                | One::KeepAtLeast(_)
                | One::RtoMs(_)
                | One::RpoMs(_)
                | One::BackupAgeMs(_)
                | One::VerificationAgeMs(_)
                | One::ScrubSchedule(_)
                | One::ScrubRate(_)
                | One::CorruptionPolicy(_) => {}
            }
        }
        messages
    }
}

impl RecoverySetting {
    /// Parses a `settings set` assignment. An empty value selects the default. Returns `None` for
    /// an unknown key.
    ///
    /// # Errors
    ///
    /// The value is invalid.
    pub fn read(key: &str, value: &str) -> Option<Result<RecoverySetting, String>> {
        let default = RecoverySettings::default().all();
        let default = default.into_iter().find(|setting| setting.key() == key)?;
        if value.is_empty() {
            return Some(Ok(default));
        }
        use RecoverySetting as One;
        let number = || {
            let invalid = |_| format!("invalid number `{value}` (expected a non-negative integer)");
            value.parse().map_err(invalid)
        };
        Some(match default {
            One::Incrementals(_) => number().map(One::Incrementals),
            One::FullBackupSchedule(_) => value.parse().map(One::FullBackupSchedule),
            One::DifferentialBackupSchedule(_) => {
                value.parse().map(One::DifferentialBackupSchedule)
            }
            One::VerifySchedule(_) => value.parse().map(One::VerifySchedule),
            One::VerifyLevel(_) => value.parse().map(One::VerifyLevel),
            One::VerifyTimeoutMs(_) => milliseconds(value).map(One::VerifyTimeoutMs),
            One::PruneSchedule(_) => value.parse().map(One::PruneSchedule),
            One::KeepWindowMs(_) => milliseconds(value).map(One::KeepWindowMs),
            One::KeepAtLeast(_) => number().map(One::KeepAtLeast),
            One::RtoMs(_) => objective(value).map(One::RtoMs),
            One::RpoMs(_) => objective(value).map(One::RpoMs),
            One::BackupAgeMs(_) => objective(value).map(One::BackupAgeMs),
            One::VerificationAgeMs(_) => objective(value).map(One::VerificationAgeMs),
            One::ScrubSchedule(_) => value.parse().map(One::ScrubSchedule),
            One::ScrubRate(_) => units::bytes(value.trim_end_matches("/s")).map(One::ScrubRate),
            One::CorruptionPolicy(_) => value.parse().map(One::CorruptionPolicy),
        })
    }

    /// The settings key.
    pub fn key(&self) -> &'static str {
        use RecoverySetting as One;
        match self {
            One::Incrementals(_) => "incrementals",
            One::FullBackupSchedule(_) => "full_backup_schedule",
            One::DifferentialBackupSchedule(_) => "differential_backup_schedule",
            One::VerifySchedule(_) => "verify_schedule",
            One::VerifyLevel(_) => "verify_level",
            One::VerifyTimeoutMs(_) => "verify_timeout",
            One::PruneSchedule(_) => "prune_schedule",
            One::KeepWindowMs(_) => "keep_window",
            One::KeepAtLeast(_) => "keep_at_least",
            One::RtoMs(_) => "rto",
            One::RpoMs(_) => "rpo",
            One::BackupAgeMs(_) => "backup_age",
            One::VerificationAgeMs(_) => "verification_age",
            One::ScrubSchedule(_) => "scrub_schedule",
            One::ScrubRate(_) => "scrub_rate",
            One::CorruptionPolicy(_) => "corruption_policy",
        }
    }
}

/// Formats the value as `settings set` accepts it, with `off` for an unset objective.
impl fmt::Display for RecoverySetting {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        use RecoverySetting as One;
        let show = |ms: &u64| units::show_duration(Duration::from_millis(*ms));
        match self {
            One::VerifySchedule(schedule)
            | One::PruneSchedule(schedule)
            | One::ScrubSchedule(schedule) => schedule.fmt(f),
            One::ScrubRate(rate) => f.write_str(&units::show_bytes(*rate)),
            One::CorruptionPolicy(policy) => policy.fmt(f),
            One::VerifyLevel(level) => f.write_str(level.as_str()),
            One::VerifyTimeoutMs(ms) | One::KeepWindowMs(ms) => f.write_str(&show(ms)),
            One::Incrementals(count) | One::KeepAtLeast(count) => count.fmt(f),
            One::FullBackupSchedule(schedule) | One::DifferentialBackupSchedule(schedule) => {
                schedule.fmt(f)
            }
            One::RtoMs(ms) | One::RpoMs(ms) | One::BackupAgeMs(ms) | One::VerificationAgeMs(ms) => {
                match ms {
                    Some(ms) => f.write_str(&show(ms)),
                    None => f.write_str("off"),
                }
            }
        }
    }
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

fn is_default_scrub_rate(rate: &u64) -> bool {
    *rate == SCRUB_RATE
}

fn milliseconds(value: &str) -> Result<u64, String> {
    let time = units::duration(value)?;
    Ok(u64::try_from(time.as_millis()).unwrap_or(u64::MAX))
}

fn objective(value: &str) -> Result<Option<u64>, String> {
    match value {
        "off" => Ok(None),
        _ => milliseconds(value).map(Some),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::settings::parse::CLUSTER_KEYS;

    #[test]
    fn every_setting_is_read_back_as_it_is_shown_and_named_in_the_list() {
        let mut settings = RecoverySettings::default();
        for (key, value) in [
            ("incrementals", "6"),
            ("full_backup_schedule", "weekly sun 02:00"),
            ("differential_backup_schedule", "daily 02:00"),
            ("verify_schedule", "0 3 * * sun"),
            ("verify_level", "archive"),
            ("verify_timeout", "90min"),
            ("prune_schedule", "daily 04:00"),
            ("keep_window", "48h"),
            ("keep_at_least", "3"),
            ("rto", "10min"),
            ("rpo", "90s"),
            ("backup_age", "26h"),
            ("verification_age", "169h"),
            ("scrub_schedule", "weekly sun 03:00"),
            ("scrub_rate", "8MB"),
            ("corruption_policy", "repair"),
        ] {
            let setting = RecoverySetting::read(key, value).expect(key).expect(value);
            assert_eq!((setting.key(), setting.to_string().as_str()), (key, value));
            assert!(CLUSTER_KEYS.contains(key), "{key}");
            settings.set(&setting);
        }
        assert_eq!(settings.problems(), Vec::<String>::new());
        let shown = settings.changed();
        assert_eq!(shown, settings.all(), "all settings were changed");
        let mut copy = RecoverySettings::default();
        shown.iter().for_each(|setting| copy.set(setting));
        assert_eq!(copy, settings);
        for setting in settings.all() {
            let empty = RecoverySetting::read(setting.key(), "").expect("known key");
            copy.set(&empty.expect("empty is the default"));
        }
        assert!(copy.is_default());
    }

    #[test]
    fn what_cannot_be_meant_is_refused() {
        assert!(RecoverySetting::read("rtp", "5s").is_none());
        for (key, value) in [
            ("rto", "soon"),
            ("verify_level", "all"),
            ("keep_at_least", "-1"),
            ("incrementals", "many"),
            ("prune_schedule", "sometimes"),
            ("scrub_rate", "fast"),
            ("corruption_policy", "ignore"),
        ] {
            assert!(RecoverySetting::read(key, value).expect(key).is_err());
        }
        let invalid = RecoverySettings {
            keep_at_least: 0,
            verify_timeout_ms: 0,
            rpo_ms: Some(0),
            incrementals: 1000,
            ..RecoverySettings::default()
        };
        assert_eq!(invalid.problems().len(), 4, "{:?}", invalid.problems());
    }
}
