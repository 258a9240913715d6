//! Stores base backups and archived WAL in a repository, and restores from it.
//!
//! A repository is a directory, an object store or a pgBackRest stanza. This crate depends on
//! neither Raft nor a running PostgreSQL server. Objects are immutable. A backup exists once its
//! manifest does, which is written last. Readers rely on the manifest's file list, and check every
//! object against the hash of its content.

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
