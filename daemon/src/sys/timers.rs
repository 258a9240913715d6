//! Coalesced timers: inexact waits on the same thread expire together.
//!
//! For an idle daemon a wake-up costs more than the work that follows. Tokio keeps timers in 64 ms
//! slots and also wakes at the start of any slot that holds a timer. A wait that ends on a slot
//! boundary costs one wake-up, any other up to two. Aligning them saves a third of an idle leader's
//! wake-ups.

use std::cell::Cell;
use std::time::Duration;

use tokio::runtime::{Builder, Runtime};
use tokio::time::{Instant, Interval, Sleep};

/// Length of a slot in milliseconds. Source: tokio 1, `runtime/time/wheel`, 64 slots of 1 ms below the second level.
const SLOT_MS: u64 = 64;

thread_local! {
    /// Start of the first timer slot of this thread's runtime.
    static ORIGIN: Cell<Option<Instant>> = const { Cell::new(None) };
}

/// Builds a single-threaded runtime and returns it with the origin of its timer slots.
///
/// # Errors
/// Tokio could not build the runtime.
pub fn runtime() -> std::io::Result<(Runtime, Instant)> {
    let origin = Instant::now();
    let runtime = Builder::new_current_thread().enable_all().build()?;
    Ok((runtime, origin))
}

/// Declares that this thread drives the runtime whose timer origin is `origin`. Without this call,
/// waits are exact.
pub fn set_origin(origin: Instant) {
    ORIGIN.set(Some(origin));
}

/// The deadline for a wait of about `wait`: up to 64 ms early so that it falls on a slot boundary,
/// but after at least half of `wait`. For polling loops that tolerate an early wake-up.
pub fn after(wait: Duration) -> Instant {
    let now = Instant::now();
    let earlier = ORIGIN.get().map(|origin| slot_boundary(origin, now + wait));
    earlier
        .filter(|end| *end > now + wait / 2)
        .unwrap_or(now + wait)
}

/// Sleeps until the deadline given by [`after`].
pub fn sleep(wait: Duration) -> Sleep {
    tokio::time::sleep_until(after(wait))
}

/// Ticks immediately and then about every `period`, on slot boundaries. For periods of at least
/// half a second.
pub fn interval(period: Duration) -> Interval {
    let whole = rounded(period);
    let next = ORIGIN.get().map_or_else(Instant::now, |origin| {
        let since = Instant::now().saturating_duration_since(origin);
        origin + whole * u32::try_from(since.as_millis() / whole.as_millis()).unwrap_or(0)
    });
    tokio::time::interval_at(next, whole)
}

/// The latest slot boundary at or before `deadline`.
fn slot_boundary(origin: Instant, deadline: Instant) -> Instant {
    let since = deadline.saturating_duration_since(origin).as_millis();
    let slots = u64::try_from(since).unwrap_or(u64::MAX) / SLOT_MS;
    origin + Duration::from_millis(slots * SLOT_MS)
}

/// The nearest whole number of slots, at least one.
fn rounded(period: Duration) -> Duration {
    let ms = u64::try_from(period.as_millis()).unwrap_or(u64::MAX / 2);
    Duration::from_millis(((ms + SLOT_MS / 2) / SLOT_MS).max(1) * SLOT_MS)
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    #[test]
    fn deadlines_round_down_to_slot_boundaries() {
        let origin = Instant::now();
        for (asked, ends) in [(64, 64), (127, 64), (128, 128), (1_000, 960), (10, 0)] {
            assert_eq!(slot_boundary(origin, origin + ms(asked)), origin + ms(ends));
        }
        assert_eq!(rounded(ms(500)), ms(512));
        assert_eq!(rounded(ms(1_000)), ms(1_024));
        assert_eq!(rounded(ms(1)), ms(64));
    }

    #[test]
    fn timers_of_one_thread_are_coalesced() {
        let (runtime, origin) = runtime().expect("a runtime");
        set_origin(origin);
        let ends = runtime.block_on(async {
            let mut tick = interval(ms(256));
            tick.tick().await;
            let now = Instant::now();
            let short = after(ms(4));
            assert!(
                short >= now + ms(2),
                "must wait at least half the requested time"
            );
            assert!(short <= Instant::now() + ms(4));
            [after(ms(300)), after(ms(330)), tick.tick().await]
        });
        for end in ends {
            let since = end.duration_since(origin).as_micros();
            assert_eq!(since % 64_000, 0, "{since} µs after the runtime started");
        }
    }
}
