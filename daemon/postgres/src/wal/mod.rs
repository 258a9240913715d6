//! Reads WAL positions, timeline history and the archiver's state.

pub(super) mod archiver;
pub(super) mod end_of_wal;
pub(super) mod flush_position;
mod history_files;
mod last_commit;
pub(super) mod lineage;
pub(super) mod oldest_wal;
pub(super) mod remote;
mod tail;
