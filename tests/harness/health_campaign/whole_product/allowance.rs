//! What the manual allows each step to cost the application.

use std::ops::RangeInclusive;
use std::time::Duration;

use super::plan::{Kind, Step};
use crate::health_campaign::Role;

/// The lease of the default preset, and the five seconds that the chaos tests allow beyond it. The
/// load leaves no WAL to replay.
const FAILOVER: Duration = Duration::from_secs(3 + 5);
/// Another host takes over a virtual address after 2 to 4 s.
const ADDRESS_MOVE: Duration = Duration::from_secs(4);
/// The longest gap that the chaos tests do not count as an outage.
const PAUSE: Duration = Duration::from_secs(3);
/// One run of `pg_upgrade` on a small schema, and a restart.
const UPGRADE: Duration = Duration::from_secs(60);

/// The arrays are for the primary's address and for the pooler.
pub struct Allowance {
    /// The longest time without a commit.
    pub gaps: [Duration; 2],
    /// Whether transactions may fail.
    pub errors: [bool; 2],
    /// The number of promotions. `None` if the same member starts again, as in the upgrade.
    pub promotions: Option<RangeInclusive<u32>>,
}

/// `took` is the time for which the step's action ran.
pub fn of(step: Step, took: Duration) -> Allowance {
    use Kind::*;
    let allow = |gaps, errors, promotions| Allowance {
        gaps,
        errors,
        promotions: Some(promotions),
    };
    let (lost_host, moved_pooler) = ([FAILOVER + ADDRESS_MOVE; 2], [PAUSE, PAUSE + ADDRESS_MOVE]);
    match (step.kind, step.role == Role::Primary) {
        (PowerCut | Isolation, true) => allow(lost_host, [true; 2], 1..=1),
        (KillPostgres, true) => allow([FAILOVER; 2], [true; 2], 1..=1),
        // The primary stays if its daemon is back in time.
        (KillDaemon, true) => allow(lost_host, [true; 2], 0..=1),
        // A standby's host may have the pooler's address.
        (PowerCut | Isolation | Reboot | ReplaceHost, false) => {
            allow(moved_pooler, [false, true], 0..=0)
        }
        (Reboot, true) => allow([FAILOVER; 2], [true; 2], 1..=1),
        (RollingRestart | Switchover, _) => allow([FAILOVER; 2], [true, false], 1..=1),
        // TCP's backoff can delay a pooler on another host for as long again.
        (Blip, _) => allow([took + PAUSE, 2 * took + PAUSE], [false; 2], 0..=0),
        (Stall | BusyCpus, _) => allow([took + PAUSE; 2], [false; 2], 0..=0),
        (Upgrade, _) => Allowance {
            gaps: [UPGRADE; 2],
            errors: [true, false],
            promotions: None,
        },
        (StopAndStart, _) => Allowance {
            gaps: [took + FAILOVER; 2],
            errors: [true; 2],
            promotions: None,
        },
        _ => harmless(),
    }
}

/// For whatever the application must not notice.
pub fn harmless() -> Allowance {
    Allowance {
        gaps: [PAUSE; 2],
        errors: [false; 2],
        promotions: Some(0..=0),
    }
}
