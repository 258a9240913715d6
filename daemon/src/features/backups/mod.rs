//! Base backups, WAL archiving and the repository.

pub(crate) mod actions;
mod archive_command;
mod archive_position;
pub mod archiving;
pub(crate) mod cli;
pub(crate) mod error;
pub(crate) mod grpc;
mod identity;
pub(crate) mod inheritance;
pub(crate) mod jobs;
mod lazy_repository;
mod manual_job;
pub(crate) mod metrics;
pub(crate) mod ops;
mod ownership;
mod pace;
pub mod setup;
pub(crate) mod source;
pub(crate) mod stranded_wal;
pub mod tasks;
pub(crate) mod wal_archive;
pub(crate) mod wire;
