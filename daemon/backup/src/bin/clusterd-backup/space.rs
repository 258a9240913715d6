//! Keeps a temporary copy from filling a volume that a server or a Raft log also uses.

use std::path::Path;
use std::time::Duration;

use anyhow::{Result, ensure};
use cluster_core::base::units::show_bytes;
use cluster_host::disk_space;

/// The space that a copy leaves free.
const RESERVE_BYTES: u64 = 256 << 20;
const INTERVAL: Duration = Duration::from_millis(100);

/// Fails unless `bytes` more fit in `directory`, which need not exist yet.
pub fn require(directory: &Path, bytes: u64) -> Result<()> {
    let free = disk_space::available([directory])?;
    let needed = bytes.saturating_add(RESERVE_BYTES);
    ensure!(
        free >= needed,
        "not enough disk space in {}: {} available, but a temporary copy needs {}",
        directory.display(),
        show_bytes(free),
        show_bytes(needed)
    );
    Ok(())
}

/// Returns when the copy must be removed.
pub async fn runs_out(directory: &Path) -> anyhow::Error {
    loop {
        if let Err(error) = require(directory, 0) {
            return error;
        }
        tokio::time::sleep(INTERVAL).await;
    }
}
