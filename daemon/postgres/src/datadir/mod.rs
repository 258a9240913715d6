//! Inspects, moves and swaps the data, WAL and tablespace directories.

pub(super) mod collations;
pub(super) mod control_data;
pub(super) mod diverged;
mod layout;
pub mod mounts;
pub(super) mod restore;
pub(super) mod slot;
mod start_barrier;
pub(super) mod state;
pub(super) mod swap;
pub(super) mod tablespaces;
pub(super) mod tree;
pub(super) mod volumes;
