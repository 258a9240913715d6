//! The bandwidth limit, which holds for the sum of all transfers that share it.
//!
//! Transfers reserve short, consecutive slices of time. Processes share the end of the last slice
//! through a file. Each has one large transfer reserving at a time, so they take turns however many
//! jobs they run.

use std::fs::File;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use rustix::time::{ClockId, clock_gettime};

const SECOND_NS: u64 = 1_000_000_000;
/// Slices per second. Those of WAL are longer, which gives it four fifths beside a backup.
const SLICES: u64 = 20;
const WAL_SLICES: u64 = 5;
/// Unused time that may be made up for, because timers fire late.
const CREDIT_NS: u64 = SECOND_NS / 50;
/// A shared reservation that ends later than this is from before a reboot.
const HORIZON_NS: u64 = 30 * SECOND_NS;

pub(super) struct Bandwidth {
    /// Bytes per second; not zero.
    rate: u64,
    /// The end of the last slice on the monotonic clock.
    reserved_ns: Mutex<u64>,
    shared: Option<File>,
    turn: tokio::sync::Mutex<()>,
    pub is_lifted: AtomicBool,
}

impl Bandwidth {
    /// A process that cannot open `shared` keeps to the limit by itself.
    pub fn new(rate: u64, shared: Option<&Path>) -> Bandwidth {
        let mut options = File::options();
        options.read(true).write(true).create(true).truncate(false);
        options.mode(0o600).custom_flags(nix::libc::O_NOFOLLOW);
        Bandwidth {
            rate,
            reserved_ns: Mutex::new(0),
            shared: shared.and_then(|path| options.open(path).ok()),
            turn: tokio::sync::Mutex::default(),
            is_lifted: AtomicBool::new(false),
        }
    }

    /// Waits until `bytes` may be transferred.
    pub async fn admit(&self, mut bytes: u64, is_wal: bool) {
        let slice = self.rate.div_ceil(if is_wal { WAL_SLICES } else { SLICES });
        // Probes and leases do not queue behind large objects.
        let _turn = if bytes > slice {
            Some(self.turn.lock().await)
        } else {
            None
        };
        while bytes > 0 && !self.is_lifted.load(Ordering::Relaxed) {
            let now = clock_gettime(ClockId::Monotonic);
            let now_ns = now.tv_sec.unsigned_abs() * SECOND_NS + now.tv_nsec.unsigned_abs();
            let wait = self.reserve(bytes.min(slice), now_ns);
            if !wait.is_zero() {
                tokio::time::sleep(wait).await;
            }
            bytes = bytes.saturating_sub(slice);
        }
    }

    /// Returns the time until the slice ends. The file is not locked: a race loses one slice, while
    /// a stopped process that held a lock would stop WAL archiving.
    fn reserve(&self, bytes: u64, now_ns: u64) -> Duration {
        let mut end = self.reserved_ns.lock();
        let mut stored = [0; 8];
        if let Some(file) = &self.shared
            && file.read_exact_at(&mut stored, 0).is_ok()
            && u64::from_ne_bytes(stored) < now_ns + HORIZON_NS
        {
            *end = u64::from_ne_bytes(stored).max(*end);
        }
        *end = now_ns.saturating_sub(CREDIT_NS).max(*end)
            + bytes.saturating_mul(SECOND_NS) / self.rate;
        if let Some(file) = &self.shared {
            let _ = file.write_all_at(&end.to_ne_bytes(), 0);
        }
        Duration::from_nanos(end.saturating_sub(now_ns))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn processes_share_one_limit() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let open = || Bandwidth::new(1000, Some(file.path()));
        let (one, other) = (open(), open());
        assert_eq!(one.reserve(50, 0).as_millis(), 50);
        assert_eq!(other.reserve(200, 0).as_millis(), 250);
        assert_eq!(one.reserve(50, 0).as_millis(), 300);
        // Idle time is not saved up, and reservations do not survive a reboot.
        assert_eq!(one.reserve(50, 3600 * SECOND_NS).as_millis(), 30);
        assert_eq!(open().reserve(50, 0).as_millis(), 50);
    }
}
