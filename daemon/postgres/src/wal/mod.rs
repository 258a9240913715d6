//! Reads WAL positions, timeline history and the archiver's state.

pub(crate) mod archiver;
pub(crate) mod end_of_wal;
pub(crate) mod flush_position;
mod history_files;
mod last_commit;
pub(crate) mod lineage;
pub(crate) mod oldest_wal;
pub(crate) mod remote;
mod tail;
