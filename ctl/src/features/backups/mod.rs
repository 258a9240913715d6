//! Base backups, WAL archiving and the repository.

pub mod args;
pub mod commands;
pub(crate) mod dispatch;
