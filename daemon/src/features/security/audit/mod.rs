//! The audit log.
//!
//! A member records each request in its spool, and appends the records through Raft, where `apply`
//! chains them. Every member copies the applied entries to its own files, and the primary copies
//! them to the backup repository.

mod copy;
mod files;
mod log;
mod query;
mod spool;
mod tasks;

pub use copy::copy_to_repository;
pub use files::{Entries, retained, segments};
pub use log::{AuditLog, PendingRecord};
pub use query::{Filter, Page, Verification};
pub use spool::new_record;
pub use tasks::start;
