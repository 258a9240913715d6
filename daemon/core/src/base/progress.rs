//! The progress of a long transfer, and rounded sizes and durations for people.

use std::fmt;

use serde::{Deserialize, Serialize};

/// How far a backup, restore or copy has come.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Progress {
    /// The bytes done, including those of an interrupted run that this one continues.
    pub bytes: u64,
    /// The expected total, once it is known.
    pub total: Option<u64>,
    /// The average rate of this run, once it is known.
    pub bytes_per_second: Option<u64>,
}

impl Progress {
    /// The estimated time left, in milliseconds.
    pub fn left_ms(&self) -> Option<u64> {
        let left = self.total?.checked_sub(self.bytes)?;
        left.saturating_mul(1000)
            .checked_div(self.bytes_per_second?)
    }
}

impl fmt::Display for Progress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&format_bytes(self.bytes))?;
        if let Some(total) = self.total.filter(|total| *total > 0) {
            // A database may grow while it is read.
            let total = total.max(self.bytes);
            let percent = self.bytes.saturating_mul(100) / total;
            write!(f, " of {} ({percent}%)", format_bytes(total))?;
        }
        if let Some(rate) = self.bytes_per_second {
            write!(f, ", {}/s", format_bytes(rate))?;
        }
        match self.left_ms() {
            None | Some(0) => Ok(()),
            Some(ms) => write!(f, ", {} left", format_duration(ms)),
        }
    }
}

/// Formats a duration: `250 ms`, `2.7 s`, `12 min`, `3 h 5 min`, `2 d 4 h`.
pub fn format_duration(ms: u64) -> String {
    let seconds = ms / 1000;
    let pair = |big: u64, big_unit: &str, small: u64, small_unit: &str| match small {
        0 => format!("{big} {big_unit}"),
        small => format!("{big} {big_unit} {small} {small_unit}"),
    };
    match seconds {
        0 => format!("{ms} ms"),
        1..60 => format!("{seconds}.{} s", ms % 1000 / 100),
        60..3600 => pair(seconds / 60, "min", seconds % 60, "s"),
        3600..86_400 => pair(seconds / 3600, "h", seconds % 3600 / 60, "min"),
        _ => pair(seconds / 86_400, "d", seconds % 86_400 / 3600, "h"),
    }
}

/// Formats a size in powers of 1024, as PostgreSQL does: `17 kB`, `4 MB`, `1.5 GB`.
pub fn format_bytes(count: u64) -> String {
    let units = ["kB", "MB", "GB", "TB"];
    if count < 1024 {
        return format!("{count} B");
    }
    let mut tenths = count * 10 / 1024;
    let mut unit = 0;
    while tenths >= 10_240 && unit + 1 < units.len() {
        tenths /= 1024;
        unit += 1;
    }
    match tenths % 10 {
        0 => format!("{} {}", tenths / 10, units[unit]),
        rest => format!("{}.{rest} {}", tenths / 10, units[unit]),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shows_only_what_is_known() {
        let show = |total, bytes_per_second| {
            Progress {
                bytes: 1 << 30,
                total,
                bytes_per_second,
            }
            .to_string()
        };
        assert_eq!(show(None, None), "1 GB");
        assert_eq!(show(Some(4 << 30), Some(0)), "1 GB of 4 GB (25%), 0 B/s");
        assert_eq!(show(Some(1), Some(1)), "1 GB of 1 GB (100%), 1 B/s");
        assert_eq!(
            show(Some(4 << 30), Some(32 << 20)),
            "1 GB of 4 GB (25%), 32 MB/s, 1 min 36 s left"
        );
    }
}
