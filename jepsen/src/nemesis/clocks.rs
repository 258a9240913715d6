//! Clock faults in a daemon. They break the lease's assumptions, so two primaries are possible, but
//! synchronous replication must still preserve every acknowledged write.

use std::time::Duration;

use anyhow::Result;
use cluster_tests::Member;
use cluster_tests::faults::clocks::ClockSkew;

use super::Fault;

/// Size of a wall clock step, in seconds.
const STEP: i64 = 3600;
/// Drift in parts per million. Real clocks differ by about 100; the lease allows for 5000.
const RATE: i64 = 50_000;
/// The drift that stops a clock.
const HALT: i64 = -1_000_000;

/// Skews the daemon's clock. The random `delay` sets the size of a jump and the direction of a
/// step.
///
/// # Errors
/// The daemon was not started with an adjustable clock.
pub fn begin(fault: Fault, member: &Member, delay: Duration) -> Result<()> {
    let normal = ClockSkew::default();
    let is_ahead = delay.as_millis().is_multiple_of(2);
    member.set_clock(match fault {
        Fault::StepClock => ClockSkew {
            wall: if is_ahead { STEP } else { -STEP },
            ..normal
        },
        Fault::JumpClock => ClockSkew {
            ahead: delay,
            ..normal
        },
        Fault::FastClock => ClockSkew {
            faster: RATE,
            ..normal
        },
        Fault::SlowClock => ClockSkew {
            faster: -RATE,
            ..normal
        },
        _ => ClockSkew {
            faster: HALT,
            ..normal
        },
    })
}

/// Resets the clock. Kills the daemon first, so that a running daemon never sees its clock go back.
///
/// # Errors
/// The daemon could not be killed or the clock could not be set.
pub fn end(member: &mut Member) -> Result<()> {
    if !member.has_skewed_clock() {
        return Ok(());
    }
    if member.is_running() {
        member.kill_daemon()?;
    }
    member.set_clock(ClockSkew::default())
}
