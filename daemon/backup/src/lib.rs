//! The repository: base backups and archived WAL in an object store, and restore from it.
//!
//! Knows object stores and, in their place, pgBackRest; not Raft and not a running PostgreSQL. Objects are written once and never
//! changed; a backup exists when its manifest does, which is written last. Readers trust what a manifest
//! lists, and every object carries the hash of its content.

pub mod archive;
pub mod audit;
pub mod blocks;
pub mod chain;
pub mod check;
mod combine;
pub mod command;
mod compress;
pub mod copy;
mod credentials;
mod directory;
mod error;
mod flush;
pub mod folders;
pub mod holds;
mod http;
pub mod identity;
pub mod keys;
pub mod limits;
pub mod lineage;
pub mod manifest;
pub mod names;
pub mod pgbackrest;
pub mod pieces;
mod plan;
pub mod prune;
pub mod rebuilt;
pub mod repository;
pub mod restore;
pub mod retention;
mod room;
mod seal;
mod secret_file;
pub mod settle;
pub mod snapshot;
mod stores;
pub mod stream;
mod streams;
pub mod survey;
pub mod tablespaces;
pub mod target;
pub mod time;
mod upload;
pub mod verify;
pub mod wal;
pub mod wal_reader;

pub use chain::Extent;
pub use error::Error;
pub use keys::Recipient;
pub use manifest::{Manifest, StoredFile};
pub use repository::{Options, Put, Repository};
pub use stores::problems;
