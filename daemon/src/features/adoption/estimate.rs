//! Estimates the downtime of a takeover for the report. No decision depends on it, and the takeover
//! measures the actual downtime.

use std::time::Duration;

use cluster_host::clock::millis;
use cluster_postgres::ServerActivity;

/// The time to shut down a server that has nothing to write.
///
/// Measured with PostgreSQL 15 on a busy two-core machine: 60 to 120 ms.
const STOP: Duration = Duration::from_millis(100);
/// The time from the old server's exit until clients are admitted: start in recovery, election,
/// promotion and role setup.
///
/// Measured on a two-core machine under varying load: 0.3 to 3.1 s, independent of the database
/// size.
const START: (Duration, Duration) = (Duration::from_millis(300), Duration::from_millis(4000));
/// The estimated time between the last explicit checkpoint and the shutdown checkpoint, which must
/// write the changes made meanwhile.
const CHECKPOINT_TO_STOP: Duration = Duration::from_millis(500);
/// A pessimistic disk write rate, in bytes per second.
const SLOW_DISK: u64 = 20 << 20;
/// With more WAL than this since the last checkpoint, the checkpoint before the shutdown is slow.
const LARGE_WAL_BYTES: u64 = 256 << 20;

/// The likely range of the downtime.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Estimate {
    /// The duration of the shutdown checkpoint.
    pub last_checkpoint: Duration,
    /// The minimum total downtime.
    pub min: Duration,
    /// The maximum total downtime, unless the machine is overloaded.
    pub max: Duration,
}

/// Estimates the downtime from the server's recent activity.
pub fn estimate(activity: &ServerActivity) -> Estimate {
    let bytes = activity
        .wal_bytes_per_second
        .saturating_mul(millis(CHECKPOINT_TO_STOP))
        / 1000;
    let write = Duration::from_millis(bytes.saturating_mul(1000) / SLOW_DISK);
    let last_checkpoint = activity.mean_sync + write;
    Estimate {
        last_checkpoint,
        min: STOP + START.0,
        max: STOP + last_checkpoint + START.1,
    }
}

/// The estimate as lines for the report.
pub fn describe(activity: &ServerActivity, since_checkpoint_bytes: u64) -> Vec<String> {
    let Estimate {
        last_checkpoint,
        min,
        max,
    } = estimate(activity);
    let mut lines = vec![
        format!(
            "about {:.1} to {:.1} s without writes; the actual downtime is logged afterwards",
            min.as_secs_f64(),
            max.as_secs_f64()
        ),
        format!(
            "breakdown: ending {} sessions and shutting down, {} ms; shutdown checkpoint, up \
             to {} ms (mean sync time {} ms, current WAL rate {} kB/s); startup, election \
             and promotion, {:.1} to {:.1} s (measured on other servers, independent of size)",
            activity.sessions,
            millis(STOP),
            millis(last_checkpoint),
            millis(activity.mean_sync),
            activity.wal_bytes_per_second >> 10,
            START.0.as_secs_f64(),
            START.1.as_secs_f64(),
        ),
        "the takeover runs two CHECKPOINTs just before the shutdown, while clients are still \
         served"
            .to_owned(),
    ];
    if since_checkpoint_bytes > LARGE_WAL_BYTES {
        lines.push(format!(
            "{} MB of WAL were written since the last checkpoint; run a manual CHECKPOINT at \
             a quiet time shortly beforehand to avoid a slowdown",
            since_checkpoint_bytes >> 20
        ));
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pace(wal_bytes_per_second: u64, mean_sync_ms: u64) -> ServerActivity {
        ServerActivity {
            sessions: 3,
            mean_sync: Duration::from_millis(mean_sync_ms),
            wal_bytes_per_second,
        }
    }

    #[test]
    fn busy_server_with_slow_syncs_has_longer_estimated_downtime() {
        let (idle, busy) = (estimate(&pace(0, 0)), estimate(&pace(40 << 20, 700)));
        assert_eq!(idle.last_checkpoint, Duration::ZERO);
        assert_eq!(busy.last_checkpoint, Duration::from_millis(1700));
        assert!(busy.max > idle.max && busy.min == idle.min);
    }

    #[test]
    fn manual_checkpoint_is_advised_only_after_much_wal() {
        let advised = |bytes| {
            let lines = describe(&pace(0, 10), bytes);
            lines.iter().any(|line| line.contains("manual CHECKPOINT"))
        };
        assert!(advised(300 << 20) && !advised(10 << 20));
    }
}
