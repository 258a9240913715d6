//! Base backups, scheduled jobs, archive audits, mirrors and the catalog.

pub(super) mod auditor;
pub(super) mod base_backup;
pub(super) mod catalog;
pub(crate) mod configuration;
pub(super) mod mirror;
pub(super) mod schedule_runner;
pub(crate) mod succession;
