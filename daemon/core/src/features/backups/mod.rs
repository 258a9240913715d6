//! Base backups, WAL archiving and the repository.

pub(crate) mod apply;
pub mod coverage;
pub mod findings;
pub mod leader;
pub(crate) mod operations;
pub mod queries;
mod reported;
pub mod restore_time;
pub mod runner;
pub mod state;
