//! Stores base backups and archived WAL in a repository, and restores from it.
//!
//! A repository is a directory, an object store or a pgBackRest stanza. This crate depends on
//! neither Raft nor a running PostgreSQL server. Objects are immutable. A backup exists once its
//! manifest does, which is written last. Readers rely on the manifest's file list, and check every
//! object against the hash of its content.
//!
//! The modules are layers, and each imports only from those before it: `error`, `progress`, `format`, `local`,
//! `codec`, `storage`, `wal`, `unpack`, `blocks`, `restore`, and then `mirror`, `retention`,
//! `snapshot`, `take` and `verify`. `legacy` has the readers of old formats for these layers.

pub mod blocks;
pub mod codec;
mod error;
pub mod format;
mod legacy;
pub mod local;
pub mod mirror;
pub mod progress;
pub mod restore;
pub mod retention;
pub mod snapshot;
pub mod storage;
pub mod take;
pub mod unpack;
pub mod verify;
pub mod wal;

pub use codec::keys::Recipient;
pub use error::Error;
pub use format::manifest::{Extent, Manifest, StoredFile};
pub use storage::put::Put;
pub use storage::repository::{Options, Repository};
pub use storage::stores::problems;

#[cfg(test)]
#[path = "../../../tests/fuzz/mutation.rs"]
mod mutation;
