//! Cluster snapshots: one tar file with a base backup and its WAL, the cluster state, the settings
//! and each member's status.
//!
//! The file ends with a footer that holds the hash of everything before it, so truncation or
//! modification is detected before the snapshot is used.
//!
//! | Entry | Content |
//! |---|---|
//! | `snapshot.json` | [`Document`]; never encrypted, like a backup's manifest |
//! | `base.tar.zst`, `pg_wal.tar.zst`, `backup_manifest.zst` | the output of `pg_basebackup` |
//! | `cluster-state.json.zst` | the Raft state, for inspection only; it is never restored |
//! | `settings.json.zst` | the cluster settings |
//! | `SHA256SUM` | the footer |
//!
//! Encrypted entries end in `.age`, and the `age` tool can also decrypt them.

mod check;
mod document;
mod framing;
mod pack;
mod restore;

pub use check::check;
pub use document::{Document, MemberEntry, SnapshotEntry};
pub use pack::{Packed, SnapshotMetadata, pack};
pub use restore::{Restore, Restored, restore};

/// The first entry, which describes the others.
const DOCUMENT: &str = "snapshot.json";
/// The entry with the replicated cluster state.
pub const STATE: &str = "cluster-state.json";
/// The entry with the cluster settings.
pub const SETTINGS: &str = "settings.json";

#[cfg(test)]
mod tests;
