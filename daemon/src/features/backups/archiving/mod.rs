//! Archives WAL to the repository and tracks the progress.

pub(super) mod archiver;
pub(super) mod backlog;
pub(super) mod coverage;
pub mod external;
pub(super) mod final_wal;
pub(super) mod progress;
pub(super) mod requests;
pub(super) mod streamer;
