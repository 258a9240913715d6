//! Fails the Raft store if a write hangs.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::mpsc::RecvTimeoutError;
use std::thread;
use std::time::Duration;

use cluster_host::block_device::completed_writes;
use cluster_host::disk_space::FreeSpace;
use tokio::time::Instant;

use super::open::StoreError;
use crate::raft::failure::Failure;

/// How long a batch may wait for a disk that is full or completes no write, before the member must
/// stop. sled blocks forever on a full one.
pub const WRITE_LIMIT: Duration = Duration::from_secs(20);
/// The limit while the disk completes other writes. The store can also hang by itself.
const SLOW_WRITE_LIMIT: Duration = Duration::from_secs(240);
/// A volume with less free space than this may be what blocks the batch.
const FULL_BELOW_BYTES: u64 = 16 << 20;

/// Starts a watchdog thread that fails the store if a batch does not finish in time.
pub(super) fn watch_writes(
    directory: PathBuf,
    failure: Failure,
) -> Result<std::sync::mpsc::Sender<()>, StoreError> {
    let (sender, receiver) = std::sync::mpsc::channel();
    let device = directory.metadata().map(|it| it.dev()).ok();
    let watch = move || {
        while receiver.recv().is_ok() {
            if let Err(waited) = await_batch(&receiver, &directory, device) {
                failure.fail(&format!(
                    "a write to the Raft store did not finish within {waited:.0?}: the \
                     disk is full or hung"
                ));
                return;
            }
        }
    };
    thread::Builder::new()
        .name("raft-store-watch".to_owned())
        .spawn(watch)
        .map_err(|source| StoreError::Thread { source })?;
    Ok(sender)
}

/// Waits for the end of a batch. The error is the time after which it gave up.
fn await_batch(
    ended: &std::sync::mpsc::Receiver<()>,
    directory: &Path,
    device: Option<u64>,
) -> Result<(), Duration> {
    let began = Instant::now();
    let (mut advanced_at, mut completed) = (began, None);
    while ended.recv_timeout(Duration::from_secs(1)) == Err(RecvTimeoutError::Timeout) {
        let before = std::mem::replace(&mut completed, device.and_then(completed_writes));
        if before.is_some()
            && completed > before
            && FreeSpace::of(directory).is_ok_and(|free| free.bytes >= FULL_BELOW_BYTES)
        {
            advanced_at = Instant::now();
        }
        if advanced_at.elapsed() >= WRITE_LIMIT || began.elapsed() >= SLOW_WRITE_LIMIT {
            return Err(began.elapsed());
        }
    }
    Ok(())
}
