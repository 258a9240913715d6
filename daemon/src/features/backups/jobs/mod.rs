//! Base backups, scheduled jobs, archive audits, mirrors and the catalog.

pub(crate) mod auditor;
pub(crate) mod base_backup;
pub(crate) mod catalog;
pub(crate) mod configuration;
pub(crate) mod mirror;
pub(crate) mod schedule_runner;
pub(crate) mod succession;
