//! Inspects, moves and swaps the data, WAL and tablespace directories.

pub(crate) mod collations;
pub(crate) mod control_data;
pub(crate) mod control_file;
pub(crate) mod diverged;
mod layout;
pub mod mounts;
mod recycle;
pub(crate) mod restore;
pub(crate) mod slot;
mod start_barrier;
pub(crate) mod state;
pub(crate) mod swap;
pub(crate) mod tablespaces;
pub(crate) mod tree;
pub(crate) mod volumes;

use std::sync::Arc;

use crate::{Major, Owner, PostgresOptions, StateDir, WalDir};

/// The files of the data directory. It caches nothing and takes no lock.
#[derive(Clone)]
pub struct DataDir {
    pub(crate) options: Arc<PostgresOptions>,
    major: Major,
    pub(crate) owner: Owner,
    pub(crate) state_dir: StateDir,
    pub(crate) wal: WalDir,
}

impl DataDir {
    pub(crate) fn new(
        options: &Arc<PostgresOptions>,
        major: Major,
        owner: Owner,
        state_dir: &StateDir,
        wal: &WalDir,
    ) -> Self {
        Self {
            options: Arc::clone(options),
            major,
            owner,
            state_dir: state_dir.clone(),
            wal: wal.clone(),
        }
    }
}
