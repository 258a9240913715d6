//! Base backups, WAL archiving and the repository.

mod archive_faults;
pub mod backup;
mod backup_enable;
mod backup_interrupted;
mod backup_schedule;
mod backup_trust;
mod copies;
mod incremental;
pub mod job_priority;
mod recovery;
pub mod streaming;
mod tablespaces;
