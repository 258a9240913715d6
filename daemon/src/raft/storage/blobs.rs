//! Makes sled's blob files durable before the log records that refer to them.
//!
//! sled stores a value or tree node of more than 128 KiB in `blobs/LSN`, and never syncs it. Syncing
//! after the flush would be too late: sled writes its log in the background, and recovery skips a
//! record whose blob is missing. That blob can be a split node, with entries that were acknowledged
//! long ago.
//!
//! A reservation therefore leaves a hole in the log before each batch, until the blobs are durable.
//! Recovery ends at a hole, and sled deletes a replaced blob or reuses a segment only once the log
//! has no hole before its replacement. sled makes batches atomic in the same way. Reservations are
//! public but undocumented, so review this file when the pinned version of sled changes.

use std::fs::{self, File};
use std::io;
use std::path::Path;

use sled::{BatchManifest, LogKind, Lsn, PageId};

/// Applies `batch`, calls `read`, and flushes the log. The caller must sync the data file.
///
/// Reads belong here too, because sled splits and merges the nodes that they visit.
pub fn apply_and_flush<T>(
    database: &sled::Db,
    directory: &Path,
    batch: sled::Batch,
    read: impl FnOnce(&sled::Db) -> sled::Result<T>,
) -> io::Result<T> {
    // The reservation must be alone in its buffer, or reading another record there would wait for
    // it forever. The flush ends the previous buffer, and `apply_batch` begins by ending this one.
    database.flush()?;
    let log = &database.context.pagecache.log;
    // The record is always cancelled, so its kind, page and content have no meaning.
    let hole = log.reserve(
        LogKind::Free,
        PageId::MAX,
        &BatchManifest::default(),
        &sled::pin(),
    )?;
    database.apply_batch(batch)?;
    let result = read(database)?;
    sync_blobs_after(hole.lsn(), &directory.join("blobs"))?;
    hole.abort()?;
    database.flush()?;
    Ok(result)
}

fn sync_blobs_after(start: Lsn, blobs: &Path) -> io::Result<()> {
    let mut has_new = false;
    for entry in fs::read_dir(blobs)? {
        let entry = entry?;
        let lsn = entry.file_name().to_string_lossy().parse::<Lsn>();
        if lsn.is_ok_and(|lsn| lsn > start) {
            File::open(entry.path())?.sync_all()?;
            has_new = true;
        }
    }
    if has_new {
        File::open(blobs)?.sync_all()?;
    }
    Ok(())
}
