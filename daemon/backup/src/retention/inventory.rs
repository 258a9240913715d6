//! What a repository holds, and which of its unfinished backups are abandoned.

use crate::format::lineage::SegmentSize;
use crate::format::manifest::Manifest;
use crate::storage::damage::Record;
use crate::storage::holds::{Lease, Pin};
use crate::storage::usability::{Conditions, Evidence};
use crate::wal::archive::Archive;

/// A backup without a manifest counts as aborted once no object has been added for this many
/// milliseconds.
pub const ABORTED_AFTER_MS: i64 = 24 * 3600 * 1000;

/// The objects of a backup that has no manifest.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IncompleteBackup {
    /// The backup ID.
    pub id: String,
    /// The object names.
    pub objects: Vec<String>,
    /// When the newest object was stored, in Unix milliseconds.
    pub newest_unix_ms: i64,
}

/// Everything that a repository holds for one database.
#[derive(Clone, Debug, Default)]
pub struct Inventory {
    /// The complete backups.
    pub backups: Vec<Manifest>,
    /// What is known against the backups.
    pub evidence: Evidence,
    /// The records of damage that `evidence` includes.
    pub damage: Vec<Record>,
    /// The objects that interrupted attempts left beside complete backups.
    pub leftovers: Vec<String>,
    /// Whether the repository is known to be out of space.
    pub is_full: bool,
    /// The backups without a readable manifest.
    pub incomplete: Vec<IncompleteBackup>,
    /// Archived WAL.
    pub archive: Archive,
    /// The WAL segment size. `None` if there are no segments.
    pub size: Option<SegmentSize>,
    /// The object names of partial WAL chunks.
    pub partial_wal: Vec<String>,
    /// The pins.
    pub pins: Vec<Pin>,
    /// The leases, including expired ones.
    pub leases: Vec<Lease>,
    /// The data keys that an interrupted prune left behind.
    pub orphaned_keys: Vec<String>,
    /// Whether an upgrade or its undo replaced the database before the window, and its successor has
    /// enough backups.
    pub is_obsolete: bool,
}

/// The IDs of incomplete backups that nobody writes or will resume, and of expired ones whose
/// manifest is damaged.
pub(super) fn aborted_backups(
    inventory: &Inventory,
    conditions: &Conditions,
    since: i64,
    now: i64,
) -> Vec<String> {
    let is_aborted = |parts: &&IncompleteBackup| {
        let mut usable = inventory
            .backups
            .iter()
            .filter(|backup| conditions[&backup.id].is_usable());
        let is_held = inventory.pins.iter().any(|pin| pin.backup == parts.id)
            || inventory
                .leases
                .iter()
                .any(|lease| lease.backup == parts.id && lease.expires_unix_ms > now);
        // Its manifest was lost and may be put back. It goes after its descendants.
        let is_needed = inventory
            .backups
            .iter()
            .any(|backup| backup.builds_on().contains(&parts.id));
        if is_held || is_needed {
            false
        } else if conditions.contains_key(&parts.id) {
            parts.newest_unix_ms <= since && usable.any(|backup| backup.id > parts.id)
        } else {
            inventory.is_full
                || now.saturating_sub(parts.newest_unix_ms) > ABORTED_AFTER_MS
                || usable.any(|backup| backup.began_unix_ms > parts.newest_unix_ms)
        }
    };
    let aborted = inventory.incomplete.iter().filter(is_aborted);
    aborted.map(|parts| parts.id.clone()).collect()
}
