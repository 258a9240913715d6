//! Inspects, moves and swaps the data, WAL and tablespace directories.

pub(crate) mod collations;
pub(crate) mod control_data;
pub(crate) mod diverged;
mod layout;
pub mod mounts;
pub(crate) mod restore;
pub(crate) mod slot;
mod start_barrier;
pub(crate) mod state;
pub(crate) mod swap;
pub(crate) mod tablespaces;
pub(crate) mod tree;
pub(crate) mod volumes;
