//! Polls conditions with a timeout, and reports the last observed state on failure.

use std::time::{Duration, Instant};

use anyhow::{Result, bail};

/// The minimum polling interval.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Backs off after slow checks and during long waits, so that polling does not starve the cluster.
fn back_off(started: Instant, check_started: Instant) {
    let pause = (2 * check_started.elapsed()).max(started.elapsed() / 20);
    std::thread::sleep(pause.clamp(POLL_INTERVAL, 10 * POLL_INTERVAL));
}

/// Polls `check` until it returns `Ok`. After `timeout`, fails with `what` and the last error.
pub fn wait_until<T>(
    what: &str,
    timeout: Duration,
    mut check: impl FnMut() -> Result<T, String>,
) -> Result<T> {
    let started = Instant::now();
    loop {
        let check_started = Instant::now();
        match check() {
            Ok(value) => return Ok(value),
            Err(observed) if started.elapsed() >= timeout => {
                bail!("waited {timeout:?} for: {what}; last seen: {observed}")
            }
            Err(_) => back_off(started, check_started),
        }
    }
}

/// Polls `check` for the duration `time`, and fails as soon as it does. Asserts that something does
/// not happen.
pub fn holds_for(
    what: &str,
    time: Duration,
    mut check: impl FnMut() -> Result<(), String>,
) -> Result<()> {
    let started = Instant::now();
    while started.elapsed() < time {
        if let Err(observed) = check() {
            bail!(
                "condition did not hold: {what}; after {:?}: {observed}",
                started.elapsed()
            );
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    Ok(())
}
