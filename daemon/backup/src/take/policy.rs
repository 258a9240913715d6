//! Decides whether the next backup is full, differential or incremental.

use cluster_core::features::settings::recovery::MAX_INCREMENTALS;
use cluster_core::{RecoverySettings, Recurrence};
use serde::{Deserialize, Serialize};

use crate::format::manifest::BackupType;

/// The requested type of backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RequestedBackupType {
    /// Full or incremental, according to the settings.
    Auto,
    /// A full backup, regardless of the settings.
    Full,
    /// The changes since the latest full backup.
    Differential,
    /// The changes since the latest backup of any type.
    Incremental,
}

/// The leader's clock starts a scheduled backup, and this member's clock may be behind it.
const CLOCK_SKEW_MS: u64 = 10_000;

/// Whether the settings ever ask for a backup that is not full.
pub(crate) fn uses_parents(settings: &RecoverySettings) -> bool {
    settings.incrementals > 0 || !settings.full_backup_schedule.is_off()
}

/// `earlier` has the type and start time of the existing backups, oldest first. Times are Unix milliseconds.
pub fn choose(
    settings: &RecoverySettings,
    requested: RequestedBackupType,
    earlier: &[(BackupType, i64)],
    now: i64,
) -> BackupType {
    let Some(full) = earlier
        .iter()
        .rposition(|(kind, _)| *kind == BackupType::Full)
    else {
        return BackupType::Full;
    };
    let base = earlier
        .iter()
        .rposition(|(kind, _)| *kind != BackupType::Incremental)
        .unwrap_or(full);
    let count_after = |index: usize| earlier.len() - 1 - index;
    let is_due = |schedule: &Recurrence, index: usize| {
        let period = |time: i64| schedule.latest(u64::try_from(time).unwrap_or(0) + CLOCK_SKEW_MS);
        period(now) > period(earlier[index].1)
    };
    let is_full_due = if settings.full_backup_schedule.is_off() {
        count_after(full) >= settings.incrementals as usize
    } else {
        is_due(&settings.full_backup_schedule, full)
    };
    match requested {
        RequestedBackupType::Full => BackupType::Full,
        RequestedBackupType::Differential => BackupType::Differential,
        RequestedBackupType::Auto if is_full_due => BackupType::Full,
        RequestedBackupType::Auto if is_due(&settings.differential_backup_schedule, base) => {
            BackupType::Differential
        }
        _ if count_after(base) + 1 >= MAX_INCREMENTALS as usize => BackupType::Differential,
        RequestedBackupType::Auto | RequestedBackupType::Incremental => BackupType::Incremental,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The initials of the types of backups taken at these hours, by a clock that is a second behind.
    fn types(settings: &RecoverySettings, hours: impl IntoIterator<Item = i64>) -> String {
        let mut earlier = Vec::new();
        for hour in hours {
            let now = (240 + hour) * 3_600_000 - 1000;
            earlier.push((
                choose(settings, RequestedBackupType::Auto, &earlier, now),
                now,
            ));
        }
        earlier
            .iter()
            .map(|(kind, _)| format!("{kind:?}").remove(0))
            .collect()
    }

    fn schedules(full: &str, differential: &str) -> RecoverySettings {
        RecoverySettings {
            full_backup_schedule: full.parse().unwrap(),
            differential_backup_schedule: differential.parse().unwrap(),
            ..RecoverySettings::default()
        }
    }

    #[test]
    fn backup_type_follows_count_without_full_schedule() {
        let mut settings = RecoverySettings::default();
        assert_eq!(types(&settings, 0..3), "FFF");
        settings.incrementals = 2;
        assert_eq!(types(&settings, 0..7), "FIIFIIF");
    }

    #[test]
    fn schedules_select_type_and_missed_run_is_caught_up_once() {
        let settings = schedules("daily 02:00", "every 12h");
        assert_eq!(types(&settings, 0..28), "FIFIIIIIIIIIDIIIIIIIIIIIDIFI");
        assert_eq!(types(&settings, [3, 4, 15, 16, 80, 81]), "FIDIFI");
    }

    #[test]
    fn a_differential_backup_limits_the_length_of_a_chain() {
        let found = types(&schedules("0 0 1 1 *", "off"), 0..150);
        assert_eq!(found.find('D'), Some(MAX_INCREMENTALS as usize));
        assert_eq!(found.replace('I', ""), "FD");
    }
}
