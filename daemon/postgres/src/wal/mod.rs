//! Reads WAL positions, timeline history and the archiver's state.

pub(crate) mod archiver;
pub(crate) mod end_of_wal;
pub(crate) mod flush_position;
pub(crate) mod history_files;
mod last_commit;
pub(crate) mod lineage;
pub(crate) mod remote;
pub(crate) mod stranded;
mod tail;
pub(crate) mod unused;

use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::Owner;

/// The segments and timeline history files in `pg_wal`.
#[derive(Clone)]
pub struct WalDir {
    path: Arc<Path>,
    pub(crate) owner: Owner,
}

impl WalDir {
    pub(crate) fn new(path: &Path, owner: Owner) -> Self {
        Self {
            path: path.into(),
            owner,
        }
    }

    /// The path of `pg_wal`, which may be a link.
    pub fn path(&self) -> PathBuf {
        self.path.to_path_buf()
    }
}
