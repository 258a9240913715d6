//! Inspects, moves and swaps the data, WAL and tablespace directories.

pub(crate) mod collations;
pub(crate) mod control_data;
pub(crate) mod control_file;
pub(crate) mod diverged;
mod layout;
mod login_files;
pub mod mounts;
mod recycle;
pub(crate) mod restore;
pub mod side_copies;
pub(crate) mod slot;
pub(crate) mod start_barrier;
pub(crate) mod state;
pub(crate) mod swap;
pub(crate) mod tablespaces;
pub(crate) mod tree;
pub(crate) mod volumes;

use std::sync::Arc;

use crate::{Binaries, Owner, PostgresOptions, StateDir, WalDir};

/// The files of the data directory. It caches nothing and takes no lock.
#[derive(Clone)]
pub struct DataDir {
    pub(crate) options: Arc<PostgresOptions>,
    binaries: Binaries,
    pub(crate) owner: Owner,
    pub(crate) state_dir: StateDir,
    pub(crate) wal: WalDir,
}

impl DataDir {
    pub(crate) fn new(
        options: &Arc<PostgresOptions>,
        binaries: &Binaries,
        owner: Owner,
        state_dir: &StateDir,
        wal: &WalDir,
    ) -> Self {
        Self {
            options: Arc::clone(options),
            binaries: binaries.clone(),
            owner,
            state_dir: state_dir.clone(),
            wal: wal.clone(),
        }
    }
}
