//! Reads the host's clocks for the lease.

use std::time::Duration;

use cluster_core::base::lease::BootTime;
use clusterd_guard::clock;

/// The current time on this host's `CLOCK_BOOTTIME`.
pub fn now() -> BootTime {
    BootTime(clock::boottime())
}

/// Start time of this process, which the kernel keeps in hundredths of a second since boot
/// (proc_pid_stat(5), field 22). Falls back to the current time.
pub(super) fn process_started() -> BootTime {
    match procfs::process::Process::myself().and_then(|process| process.stat()) {
        Ok(stat) => BootTime(Duration::from_millis(stat.starttime * 10)),
        Err(_) => now(),
    }
}

/// `REALTIME − BOOTTIME`, in milliseconds.
pub(super) fn clock_shift_ms() -> i128 {
    let milliseconds = |time: Duration| i128::try_from(time.as_millis()).unwrap_or(i128::MAX);
    milliseconds(clock::realtime()) - milliseconds(clock::boottime())
}
